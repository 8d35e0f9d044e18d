//! Locks, guards, owners and elections.

use super::*;

fn _traits() {
    implements!([Guard]: Debug);
    implements!([Owner]: Hash + Display + From<String> + for<'a> From<&'a str>);
    implements!([String]: From<Owner>);
    implements!([Lock]: IntoFuture<Output = Result<Guard, LockError>, IntoFuture = Boxed<Result<Guard, LockError>>>);
    implements!([Leader]: Serialize);
}

fn _functions() {
    let _: [fn(&Client, String) -> Lock; 2] = [Client::lock, Client::fair_lock];
    let _: [fn(&Client, Vec<String>) -> Lock; 2] = [Client::lock_all, Client::lock_any];
    let _: fn(&Client, String, u32) -> Lock = Client::semaphore;
    let _: fn(&Client, String) -> RwLock = Client::rw_lock;
    let _: fn(&Client, String) -> Fenced = Client::fenced;
    let _: fn(&Client, String) -> Election = Client::election;
    let _: fn(&Client, &'static str) -> Election = Client::election;

    let _: fn(Lock, u32) -> Lock = Lock::weight;
    let _: fn(Lock, Duration) -> Lock = Lock::max_hold;
    let _: fn(Lock, fn(u64)) -> Lock = Lock::on_wait;
    let _: [fn(&RwLock) -> Lock; 2] = [RwLock::read, RwLock::write];
    let _: fn(Lock) -> Result<Guard, LockError> = block_on::<Lock>;
    let _: fn(Lock, Duration) -> Lock = Lock::lease;
    let _: fn(Lock) -> Lock = Lock::fair;
    let _: fn(Lock, String) -> Lock = Lock::label;
    let _: fn(Lock, &'static str) -> Lock = Lock::label;
    let _: fn(Lock, Duration) -> Lock = Lock::timeout;
    let _: fn(Vec<Lock>) -> Lock = Lock::all;
    let _: fn([Lock; 2]) -> Lock = Lock::all;
    let _: fn(Lock) -> Lock = Lock::fail_fast;

    let _: fn(&Guard) -> bool = Guard::is_held;
    let _: fn(&Guard) -> Duration = Guard::remaining;
    let _: fn(&Guard) -> i64 = Guard::token;
    let _: fn(&Guard) -> &str = Guard::name;
    let _: fn(&Guard) -> Result<String, LockError> = Guard::fence;
    let _: fn(&Guard) -> Option<LossReason> = Guard::loss_reason;
    let _: fn(&Guard, &str) -> Option<i64> = Guard::token_of;
    let _: fn(&Guard) -> u32 = Guard::permits;

    let _: fn() -> Owner = Owner::new;
    let _: fn() -> Option<Owner> = Owner::current;
    let _: fn(Election, Duration) -> Election = Election::lease;
}

fn _fields(leader: Leader) {
    let _: (String, i64) = (leader.value, leader.token);
}

fn _lock(lock: &Lock, permits: u32) {
    yields::<Result<bool, LockError>>(lock.is_locked());
    yields::<Result<u32, LockError>>(lock.available_permits());
    yields::<Result<u32, LockError>>(lock.size());
    yields::<Result<(), LockError>>(lock.resize(permits));
}

fn _guard(guard: fn() -> Guard, count: u32, time: Duration) {
    yields::<Result<(), LockError>>(guard().downgrade());
    yields::<Result<(), LockError>>(guard().release_permits(count));
    yields_owned::<Result<Detached, LockError>>(guard().detach(time));
}

fn _election(election: &Election, value: &str, seen: Option<&Leader>) {
    yields::<Result<Guard, LockError>>(election.campaign(value));
    yields::<Result<Option<Leader>, LockError>>(election.leader());
    yields::<Result<Option<Leader>, LockError>>(election.changed(seen));
}

/// Never called: these stay `#[must_use]`.
fn _must_use(
    lock: fn() -> Lock,
    guard: fn() -> Guard,
    handle: fn() -> Detached,
    election: Election,
) {
    #[expect(unused_must_use)]
    lock();
    #[expect(unused_must_use)]
    guard();
    #[expect(unused_must_use)]
    handle();
    #[expect(unused_must_use)]
    election.lease(Duration::ZERO);
}
