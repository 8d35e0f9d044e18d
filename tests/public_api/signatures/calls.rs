//! The methods that run work under a lock, `Held` and `CallPath`.

use super::*;

type Outcome = Result<Bare, AppError>;
type Work = fn(Held) -> Ready<Outcome>;

fn _functions() {
    let _: fn(&Held) -> i64 = Held::token;
    let _: fn(&Held, &str) -> Option<i64> = Held::token_of;
    let _: fn(&Held) -> &str = Held::name;
    let _: fn(&Held) -> bool = Held::is_held;
    let _: fn(&Held) -> Duration = Held::remaining;
    let _: fn(&Held) -> Result<String, LockError> = Held::fence;
    let _: fn(&Held, Duration) -> Result<(), LockError> = Held::keep_for;

    let _: fn(&Lock) -> bool = Lock::is_held_by_caller;
    let _: fn() -> CallPath = CallPath::current;
    let _: fn(Duration) -> Result<SystemTime, LockError> = current_slot;
    let _: fn() -> CallPath = CallPath::empty;
}

fn _with(lock: &Lock, limit: Duration, work: fn(Held) -> Ready<Bare>) {
    yields_owned::<Result<Bare, WithError<Bare>>>(lock.with::<_, Ready<Bare>>(work));
    yields_owned::<Result<Option<Bare>, WithError<Bare>>>(
        lock.try_with_for::<_, Ready<Bare>>(limit, work),
    );
}

fn _guard_with(guard: fn() -> Guard, held: &Held, value: [Bare; 2]) {
    let [first, second] = value;
    yields_owned::<Result<Bare, WithError<Bare>>>(
        guard().with::<_, Ready<Bare>>(|_: Held| ready(first)),
    );
    yields_owned::<Result<Bare, WithError<Bare>>>(guard().with_blocking::<Bare>(|_: Held| second));
    yields_owned::<()>(held.lost());
}

fn _calls(lock: &Lock, slot: SystemTime, work: Work) {
    yields_owned::<Result<Bare, AppError>>(lock.call::<Work, _, Bare, AppError>(work));
    yields_owned::<Result<Bare, AppError>>(
        lock.call_to_completion::<Work, _, Bare, AppError>(work),
    );
    yields_owned::<Result<Option<Bare>, AppError>>(
        lock.call_once::<Work, _, Bare, AppError>(slot, work),
    );
    drop(owned::<Result<Option<Bare>, AppError>>(lock.try_call(work)));
}

fn _guard_call(guard: Guard, work: Work) {
    drop(owned::<Outcome>(
        guard.call::<Work, Ready<Outcome>, Bare, AppError>(work),
    ));
}

/// The work may borrow, may be called only once, and need not be `Send`.
fn _local_with(lock: &Lock, guard: Guard, value: &Rc<u8>) {
    let work = |once: Bare| move |_: Held| ready((once, value));
    yields_locally(lock.with(work(Bare)));
    yields_locally(lock.try_with_for(Duration::ZERO, work(Bare)));
    yields_locally(guard.with(work(Bare)));
}

/// The work may borrow, may be called only once, and need not be `Send`.
fn _local_calls<'a>(lock: &Lock, slot: SystemTime, value: &'a Rc<u8>) {
    let work = |once: Bare| move |_: Held| ready(Ok::<_, LocalError>((once, value)));
    yields_locally(lock.call(work(Bare)));
    yields_locally(lock.call_once(slot, work(Bare)));
    let once = Bare;
    let _ = lock.blocking_call::<(Bare, &'a Rc<u8>), LocalError>(move |_| Ok((once, value)));
}

/// Work can borrow, move its captures out, and need not be `Send`.
async fn _local_try_call(lock: &Lock, borrowed: &mut u8, moved: Rc<Bare>) -> Result<(), AppError> {
    let moved: Rc<Bare> = CallPath::empty().sync_scope(|| moved);
    let work = async |_| {
        *borrowed += 1;
        Ok::<_, AppError>(moved)
    };
    lock.try_call(work).await.map(drop)
}

/// Work can borrow, move its captures out, and need not be `Send`.
async fn _local_guard_call(
    guard: Guard,
    borrowed: &mut u8,
    moved: Rc<Bare>,
) -> Result<(), AppError> {
    let work = async |_| {
        *borrowed += 1;
        Ok::<_, AppError>(moved)
    };
    guard.call(work).await.map(drop)
}

/// Only the future is spawned, so the function that creates it may borrow and need not be `Send`.
fn _local_function(lock: &Lock, value: &Rc<u8>) {
    let write = local_function(value, Ok::<_, AppError>(Bare));
    yields_locally(lock.call_to_completion(|_: Held| write()));
}

fn _call_path(path: fn() -> CallPath, lock: Lock, value: &Rc<u8>) {
    yields_owned::<Result<Guard, LockError>>(path().scope::<Lock>(lock));
    yields_locally::<&Rc<u8>>(path().scope(ready(value)));
}
