//! The error types.

use super::*;

fn _traits() {
    implements!([ConnectError, LockError]: Error + Display);
    implements!([LossReason]: Copy + Display);
    implements!([WithError<Bare>]: Error + Send + Sync + From<LockError>);
    implements!([LockError]: From<WithError<Bare>>);
    implements!([LoadError<Bare>]: Clone + From<LockError> + Send + Sync + Unpin + 'static);
    // `String` does not implement `Error`.
    implements!([LoadError<String>]: Debug + Display + Error + PartialEq + Eq);
    implements!([std::io::Error]: From<LockError>);
}

fn _functions() {
    let _: fn(&ConnectError) -> bool = ConnectError::is_retryable;
    let _: fn(&LockError) -> bool = LockError::is_retryable;
    let _: fn(LossReason) -> &'static str = LossReason::as_str;
    let _: fn(&WithError<Bare>) -> bool = WithError::is_retryable;
    let _: fn(WithError<Bare>) -> Option<Bare> = WithError::into_output;
    let _: fn(&LoadError<Bare>) -> bool = LoadError::is_retryable;
}

fn _variants(error: LockError, load_error: LoadError<Bare>) {
    match error {
        LockError::TimedOut { lock, .. } => drop::<String>(lock),
        LockError::Interrupted { lock, reason, .. } => drop::<(String, LossReason)>((lock, reason)),
        LockError::RolledBack { lock, .. } => drop::<String>(lock),
        LockError::CommitUnknown { lock, .. } => drop::<String>(lock),
        _ => {}
    }
    // Applications match this enum without a wildcard, so it cannot gain a variant.
    match load_error {
        LoadError::Load(error) => drop::<Arc<Bare>>(error),
        LoadError::Lock(error) => drop::<LockError>(error),
    }
}
