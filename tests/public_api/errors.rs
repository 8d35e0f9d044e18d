//! The variants of errors, their conversions, and which of them are retryable.

use std::io::{self, ErrorKind};

use lockwright::{LoadError, LossReason, WithError};

use super::*;

pub async fn check(a: &Client) -> TestResult {
    let message = || String::from("detail");
    for error in [
        ConnectError::Invalid(message()),
        ConnectError::Unavailable(message()),
        ConnectError::Refused(message()),
    ] {
        let (ConnectError::Invalid(text)
        | ConnectError::Unavailable(text)
        | ConnectError::Refused(text)) = &error
        else {
            unreachable!()
        };
        assert!(error.to_string().contains(String::as_str(text)));
        assert_eq!(error.clone(), error);
    }
    use LockError::{Closed, Deadlock, Refused, Unavailable};
    for error in [
        Unavailable(message()),
        Refused(message()),
        Deadlock,
        LockError::Lost,
        Closed,
    ] {
        match &error {
            Unavailable(text) | Refused(text) => {
                assert!(error.to_string().contains(String::as_str(text)))
            }
            Deadlock | LockError::Lost | Closed => assert!(!error.to_string().is_empty()),
            _ => unreachable!(),
        }
        assert_eq!(error.clone(), error);
    }
    for connect in [
        Client::connect("nonsense://"),
        Client::connect("memory://?lease=soon"),
        Client::connect("memory://").lease(Duration::ZERO),
    ] {
        assert!(matches!(connect.await, Err(ConnectError::Invalid(_))));
    }
    for lock in [
        a.lock(""),
        a.lock_all([""; 0]),
        a.lock_any([""; 0]),
        a.semaphore("e", 0),
        a.lock("e").weight(2),
    ] {
        assert!(matches!(lock.await, Err(Refused(_))));
    }
    Ok(())
}

#[test]
fn errors_keep_their_variants_and_conversions() {
    for (reason, text) in [
        (LossReason::Expired, "expired"),
        (LossReason::MaxHold, "max_hold"),
        (LossReason::Forgotten, "forgotten"),
        (LossReason::Unconfirmed, "unconfirmed"),
        (LossReason::Closed, "closed"),
    ] {
        assert_eq!(reason.as_str(), text);
        let output = Some(7);
        let error = WithError::Lost { reason, output };
        assert!(!error.is_retryable());
        assert_eq!(error.clone().into_output(), output);
        assert_eq!(LockError::from(error), LockError::Lost);
    }
    for (error, is_retryable) in [
        (LockError::Unavailable(String::new()), true),
        (LockError::Refused(String::new()), false),
        (LockError::Deadlock, false),
        (LockError::Lost, false),
        (LockError::Closed, false),
    ] {
        assert_eq!(error.is_retryable(), is_retryable);
        let acquire = WithError::<u8>::from(error.clone());
        assert_eq!(acquire, WithError::Acquire(error.clone()));
        assert_eq!(acquire.is_retryable(), is_retryable);
        assert_eq!(acquire.clone().into_output(), None);
        assert_eq!(LockError::from(acquire), error);

        let not_kept = WithError::NotKept {
            error: error.clone(),
            output: 7,
        };
        assert!(!not_kept.is_retryable());
        assert_eq!(not_kept.clone().into_output(), Some(7));
        assert_eq!(LockError::from(not_kept), error);
    }
    assert!(ConnectError::Unavailable(String::new()).is_retryable());
    assert!(!ConnectError::Invalid(String::new()).is_retryable());
    assert!(!ConnectError::Refused(String::new()).is_retryable());
}

#[test]
fn load_error_keeps_its_variants() {
    let failed = LoadError::Load(Arc::new("the database is down"));
    assert_eq!(failed.to_string(), "the database is down");
    assert_eq!(failed.clone(), failed);
    let locked = LoadError::<&str>::from(LockError::Closed);
    assert_eq!(locked, LoadError::Lock(LockError::Closed));
    assert_eq!(locked.to_string(), LockError::Closed.to_string());
}

#[test]
fn only_lock_errors_of_a_lookup_are_retryable() {
    let is_retryable = |error: LockError| LoadError::<String>::from(error).is_retryable();
    assert!(is_retryable(LockError::Lost) && !is_retryable(LockError::Closed));
    assert!(!LoadError::Load(Arc::new("down")).is_retryable());
}

#[tokio::test(start_paused = true)]
async fn lock_errors_keep_their_io_kinds() -> TestResult {
    let client = connect("io").await?;
    let (lock, faults) = (client.lock("a"), client.faults()?);
    let interrupted = lock.call(async |_| Ok::<_, LockError>(faults.lose_lock("a"))).await;
    let _guard = lock.lock().await?;
    let timed_out = lock.timeout(SHORT).await;
    for (error, kind) in [
        (
            LockError::Unavailable("down".into()),
            ErrorKind::NotConnected,
        ),
        (timed_out.unwrap_err(), ErrorKind::TimedOut),
        (
            LockError::Refused("invalid".into()),
            ErrorKind::InvalidInput,
        ),
        (LockError::Deadlock, ErrorKind::Deadlock),
        (LockError::Lost, ErrorKind::Other),
        (interrupted.unwrap_err(), ErrorKind::Other),
        (LockError::Closed, ErrorKind::Other),
    ] {
        let converted = io::Error::from(error.clone());
        assert_eq!(converted.kind(), kind, "{error}");
        assert_eq!(converted.downcast::<LockError>()?, error);
    }
    Ok(())
}
