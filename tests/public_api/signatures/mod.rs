//! Compile-time checks of signatures, trait implementations and `#[must_use]`.
#![deny(unfulfilled_lint_expectations)]

use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use lockwright::{
    Cached, Client, Connect, ConnectError, Fenced, Guard, Lock, LockError, LockInfo, Lost, Owner,
    RwLock, TicketInfo, block_on,
};

use crate::Boxed;

fn _traits_and_signatures() {
    struct Bare;
    implements!([Client, Connect, Lock, RwLock, Guard, Cached<Bare>, Fenced]: Send + Sync + Unpin + 'static);
    implements!([Client, Lock, RwLock, Cached<Bare>, Fenced]: Clone + Debug);
    implements!([Guard]: Debug);
    implements!([Owner, LockInfo, TicketInfo, ConnectError, LockError, Lost]:
        Clone + Debug + PartialEq + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static);
    implements!([ConnectError, LockError, Lost]: Error + Display);
    implements!([Lost]: Copy);
    implements!([LockError]: From<Lost>);
    implements!([Owner]: Hash + Display + From<String> + for<'a> From<&'a str>);
    implements!([String]: From<Owner>);
    implements!([Connect]: IntoFuture<Output = Result<Client, ConnectError>, IntoFuture = Boxed<Result<Client, ConnectError>>>);
    implements!([Lock]: IntoFuture<Output = Result<Guard, LockError>, IntoFuture = Boxed<Result<Guard, LockError>>>);

    let _: fn(String) -> Connect = Client::connect;
    let _: [fn(Connect, Duration) -> Connect; 2] = [Connect::lease, Connect::unavailable_after];
    let _: [fn(Connect, String) -> Connect; 2] = [Connect::namespace, Connect::name];
    let _: fn(Connect, fn() -> String) -> Connect = Connect::password;
    let _: fn(Connect, u8) -> Connect = Connect::replicas;
    let _: fn(Connect) -> Connect = Connect::keep_free;
    let _: [fn(&Client, String) -> Lock; 2] = [Client::lock, Client::fair_lock];
    let _: [fn(&Client, Vec<String>) -> Lock; 2] = [Client::lock_all, Client::lock_any];
    let _: fn(&Client, String, u32) -> Lock = Client::semaphore;
    let _: fn(&Client, String) -> RwLock = Client::rw_lock;
    let _: fn(&Client, String) -> Fenced = Client::fenced;
    let _: fn(Lock, u32) -> Lock = Lock::weight;
    let _: fn(Lock, Duration) -> Lock = Lock::max_hold;
    let _: fn(Lock, fn(u64)) -> Lock = Lock::on_wait;
    let _: [fn(&RwLock) -> Lock; 2] = [RwLock::read, RwLock::write];
    let _: fn(&RwLock) -> Cached<Bare> = RwLock::cached::<Bare>;
    let _: fn(&Guard) -> bool = Guard::is_held;
    let _: fn(&Guard) -> Duration = Guard::remaining;
    let _: fn(&Guard) -> i64 = Guard::token;
    let _: fn(&Guard) -> &str = Guard::name;
    let _: fn(&Guard) -> Result<String, LockError> = Guard::fence;
    let _: fn() -> Owner = Owner::new;
    let _: fn() -> Option<Owner> = Owner::current;
    let _: fn(Lock) -> Result<Guard, LockError> = block_on::<Lock>;
}

/// Never called: these three stay `#[must_use]`.
fn _must_use(connect: fn() -> Connect, lock: fn() -> Lock, guard: fn() -> Guard) {
    #[expect(unused_must_use)]
    connect();
    #[expect(unused_must_use)]
    lock();
    #[expect(unused_must_use)]
    guard();
}
