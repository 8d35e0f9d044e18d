//! The code of `docs/writing.md`. Its tests are in the modules below.

mod forms;
mod reference;
mod rows;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

extracted!("docs/writing.md", rs_blocks);

// The service in `tenants` tests this hook.
const _: () = _ = apply_tenant;

async fn add_to_manifest(_: &mut PgConnection, id: i64) -> Result<()> {
    crate::parcel::run_step(id).await
}

/// The page's four writes.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    Plain,
    Cached,
    Discovered,
    InTask,
}

/// One process.
#[derive(Clone)]
struct Host {
    client: Client,
    parcels: Parcels,
}

impl Host {
    fn new(client: Client, database_url: &str) -> Result<Self> {
        let parcels = Parcels::new(&client, PgPool::connect_lazy(database_url)?);
        Ok(Self { client, parcels })
    }

    async fn connect(locks_url: &str, database_url: &str) -> Result<Self> {
        Self::new(Client::connect(locks_url).await?, database_url)
    }

    fn ship(&self, form: Form, id: i64) -> BoxFuture<'static, Result<()>> {
        let Self { client, parcels } = self.clone();
        match form {
            Form::Plain => async move { ship(&client, &parcels.pool, id).await }.boxed(),
            Form::Cached => async move { parcels.ship(id).await }.boxed(),
            Form::Discovered => {
                async move { parcels.ship_next(&client.lock("truck")).await }.boxed()
            }
            Form::InTask => ship_in_task(parcels, id).boxed(),
        }
    }
}
