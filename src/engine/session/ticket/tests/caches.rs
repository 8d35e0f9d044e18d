//! When the hold of a cached value is trusted. Trusting it for too long would serve a stale value.

use super::super::{CacheHold, EndObserver, Role, SharedDeadline, Validity};
use super::*;
use crate::sync::atomic::AtomicUsize;

const VOLUME_LEASE: Duration = Duration::from_secs(6);

#[derive(Default, Debug)]
struct EndCounter(AtomicUsize);

impl EndObserver for EndCounter {
    fn on_end(&self, _: &Arc<str>) {
        self.0.fetch_add(1, SeqCst);
    }
}

fn volume_lease() -> Arc<Ticket> {
    let volume = Ticket::new(request(VOLUME_LEASE), 1, Instant::now);
    volume.set_role(Role::Volume {
        usual_lease: VOLUME_LEASE,
        deadline: SharedDeadline::new(Instant::now()),
    });
    volume.on_granted(grant(VOLUME_LEASE), Instant::now());
    volume.move_to_background();
    Arc::new(volume)
}

fn as_entry(ticket: Arc<Ticket>, volume: Option<Arc<Ticket>>) -> Arc<Ticket> {
    let observer = Arc::new(EndCounter::default());
    ticket.set_role(Role::Entry(CacheHold { volume, observer }));
    ticket
}

/// Returns the hold of a value that is still being loaded.
fn loading_entry() -> Arc<Ticket> {
    as_entry(used_hold(), None)
}

fn cached_entry(volume: Option<Arc<Ticket>>) -> Arc<Ticket> {
    let entry = as_entry(used_hold(), volume);
    assert!(entry.move_to_background());
    entry
}

#[tokio::test(start_paused = true)]
async fn entry_is_valid_until_its_lease_ends() {
    let entry = cached_entry(None);
    assert!(entry.validity() == Validity::Valid);
    advance(TRUSTED_LEASE).await;
    assert!(entry.validity() == Validity::Invalid);
}

#[tokio::test(start_paused = true)]
async fn entry_is_invalid_and_released_once_a_writer_waits() {
    let entry = cached_entry(None);
    assert!(!entry.must_yield());
    assert_completed_by(entry.invalidated(), || entry.on_contended());
    assert!(entry.validity() == Validity::Invalid);
    assert!(entry.must_yield());

    entry.end();
    assert!(!entry.must_yield(), "it is released only once");
    assert!(!entry.is_background());
}

#[tokio::test(start_paused = true)]
async fn entry_is_invalid_once_it_is_released() {
    let entry = cached_entry(None);
    assert_completed_by(entry.invalidated(), || entry.end());
    assert!(entry.validity() == Validity::Invalid);
}

/// The writer would run during the load. Caching the result would block it until the next event.
#[tokio::test(start_paused = true)]
async fn load_that_a_writer_waits_for_keeps_its_hold_but_is_not_cached() {
    let entry = loading_entry();
    entry.on_contended();
    assert!(!entry.must_yield());
    assert!(!entry.move_to_background());
}

/// Every value of the client would lapse for the write of one.
#[tokio::test(start_paused = true)]
async fn volume_lease_is_not_released_for_a_waiter() {
    let volume = volume_lease();
    volume.on_contended();
    assert!(!volume.must_yield());
}

/// A writer's message may have been lost with the connection, after any earlier renewal.
#[tokio::test(start_paused = true)]
async fn entry_is_unconfirmed_from_a_disconnect_until_a_later_renewal() {
    for interrupt in [Ticket::on_disconnected, Ticket::mark_unconfirmed] {
        let entry = cached_entry(None);
        let sent_at = sent_before(SECOND).await;
        assert_completed_by(entry.invalidated(), || interrupt(&entry));
        assert!(entry.validity() == Validity::Unconfirmed);

        entry.on_renewed(grant(LEASE), sent_at);
        assert!(entry.needs_revalidation());

        entry.on_renewed(grant(LEASE), Instant::now());
        assert!(!entry.needs_revalidation());
        assert!(entry.validity() == Validity::Valid);

        entry.on_renewed(grant(LEASE), sent_at);
        assert!(entry.validity() == Validity::Valid);
    }
}

/// A writer waits only for the volume lease of a client that does not answer.
#[tokio::test(start_paused = true)]
async fn entry_lapses_when_its_volume_lease_expires() {
    let volume = volume_lease();
    let entry = cached_entry(Some(volume.clone()));
    assert!(entry.is_held() && entry.validity() == Validity::Valid);
    assert_eq!(entry.remaining(), volume.remaining());

    advance(volume.remaining()).await;
    assert!(!entry.is_held() && entry.validity() == Validity::Lapsed);
    assert_eq!(entry.loss_reason(), Some(LossReason::Expired));
}

#[tokio::test(start_paused = true)]
async fn guard_is_lost_when_its_volume_lease_is_ended() {
    // Repeated, because concurrent tests raise the count too.
    for _ in 0..100 {
        let volume = volume_lease();
        let entry = as_entry(used_hold(), Some(volume.clone()));
        let before = Ticket::early_losses();
        assert_completed_by(entry.lost(), || volume.end());
        assert!(Ticket::early_losses() > before, "multi-locks must notice");
    }
}

/// Otherwise the cache would keep a value in memory that it can never serve.
#[tokio::test(start_paused = true)]
async fn cache_is_told_once_that_the_hold_of_a_stored_value_has_ended() {
    let endings: [fn(&Ticket); 2] = [Ticket::abandon, |it| it.on_not_held(Instant::now())];
    for end in endings {
        let (entry, counter) = (used_hold(), Arc::new(EndCounter::default()));
        entry.set_role(Role::Entry(CacheHold {
            volume: None,
            observer: counter.clone(),
        }));
        entry.move_to_background();
        end(&entry);
        assert_eq!(counter.0.load(SeqCst), 1);
        entry.end();
        assert_eq!(counter.0.load(SeqCst), 1);
    }
}

/// The watchdog would otherwise visit millions of entries in each pass, or miss a renewal.
#[tokio::test(start_paused = true)]
async fn only_a_cached_entry_is_left_alone_until_its_renewal() {
    let entry = cached_entry(None);
    let due_at = Instant::now() + entry.time_to_renewal().unwrap();
    assert_eq!(entry.idle_until(), Some(due_at));
    assert_eq!(loading_entry().idle_until(), None);
    assert_eq!(volume_lease().idle_until(), None);
}

/// Its future may have been abandoned after the grant, which would block writers for the long lease.
#[tokio::test(start_paused = true)]
async fn covered_request_that_no_task_claims_is_released() {
    let entry = as_entry(new_ticket(), Some(volume_lease()));
    assert!(!entry.is_overdue());
    advance(VOLUME_LEASE).await;
    assert!(entry.is_overdue());
}
