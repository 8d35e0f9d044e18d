//! When leases are renewed, in virtual time.

use tokio::time::sleep;

use crate::fleet::{Fleet, NEAR};
use crate::{MILLI, SECOND};

#[tokio::test(start_paused = true)]
async fn cache_lease_is_renewed_after_each_third() {
    for lease in [1000, 2000, 4000, 5000, 6000, 6100, 20_000].map(|it| it * MILLI) {
        let fleet = Fleet::new(NEAR);
        let mut client = fleet.client();
        client.cache = client.cache.lease(lease);
        client.get(0).await.unwrap();
        sleep(SECOND).await;
        fleet.server.take_usage();
        sleep(10 * lease).await;
        let renewals = fleet.server.take_usage().requests;
        assert!(
            (29..=31).contains(&renewals),
            "{renewals} renewals in ten leases of {lease:?}"
        );
        fleet.close().await;
    }
}
