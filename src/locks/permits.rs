//! Querying a lock's occupancy, and adjusting a semaphore that is in use.

use super::guard::Guard;
use super::lock::Lock;
use super::validate;
use crate::engine::OwnedTicket;
use crate::error::{LockError, quote};
use crate::protocol::{BackendError, Feature, Kind, LockInfo, Operation, Reply, Request, codec};

impl Lock {
    /// Returns whether any client holds one of this lock's names, in any mode.
    ///
    /// This is a snapshot for monitoring; only acquiring the lock reserves it. Cached reads and
    /// holds that are kept, detached or retained by `keep_free` count as held. On Redlock, so does a
    /// hold that could have a majority with the servers that do not reply.
    ///
    /// While one Redlock server is slow or down, a hold whose release has not reached a second server therefore
    /// counts as held until that release arrives, for up to a lease.
    ///
    /// # Errors
    ///
    /// Fails if the client is closed, or the backend is unavailable or rejects the request.
    #[doc(alias = "isLocked")]
    pub async fn is_locked(&self) -> Result<bool, LockError> {
        self.validate()?;
        for name in self.names() {
            if !self.held_locks(name).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns how many permits of a semaphore are not held. A waiter may have first claim on them.
    ///
    /// # Errors
    ///
    /// As for [`is_locked`](Self::is_locked), and [`LockError::Refused`] if this is not a semaphore.
    pub async fn available_permits(&self) -> Result<u32, LockError> {
        let request = self.semaphore_request("available_permits")?;
        let mut available = self.size().await?;
        for lock in self.held_locks(&request.lock).await? {
            if lock.permits == request.limit {
                available = lock.holders.iter().fold(available, |available, holder| {
                    available.saturating_sub(holder.permits)
                });
            } else {
                // The name is held as another kind of lock.
                return Ok(0);
            }
        }
        Ok(available)
    }

    /// Returns a semaphore's current size: the declared one, unless it has been
    /// [resized](Self::resize). It is zero during a pause.
    ///
    /// # Errors
    ///
    /// As for [`available_permits`](Self::available_permits).
    #[doc(alias = "getPermits", alias = "is_paused")]
    pub async fn size(&self) -> Result<u32, LockError> {
        let request = self.semaphore_request("size")?;
        if self.session().capabilities().supports(Feature::Resize) {
            size_in(self.send(Operation::ReadSize, &request).await?, &request)
        } else {
            Ok(request.limit)
        }
    }

    /// Changes the size of a semaphore for all clients, while it is in use.
    ///
    /// Clients go on declaring the original size in [`semaphore`](crate::Client::semaphore). The
    /// backend stores the override until it is resized back to that. Growing admits waiters at
    /// once. Shrinking revokes no permit: new holders wait until enough have been released. A
    /// [`weight`](Self::weight) must not exceed either size.
    ///
    /// A size of zero pauses the semaphore: holders finish, and requests of any weight queue in
    /// their usual order until the next resize.
    ///
    /// To change the declared size, first resize back to it.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`] if this is not a semaphore, `permits` is out of range, the
    /// semaphore is held or resized under another declared size, or the
    /// backend is not Redis, PostgreSQL, MySQL or memory. After any other error, it is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// A call that is cancelled or returns [`LockError::Unavailable`] may still take effect, but it
    /// never undoes a resize that starts after it has ended, unless the server's clock moves back.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = lockwright::Client::connect("memory://").await?;
    /// let workers = client.semaphore("workers", 4);
    /// let _busy = workers.lock().await?;
    /// workers.resize(10).await?;
    /// assert_eq!(workers.available_permits().await?, 9);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Builds that declare different sizes refuse each other's jobs. Keep the declared size, and
    /// resize the pool as a step of the deployment.
    ///
    /// ```
    /// use lockwright::{Client, Lock, LockError};
    ///
    /// fn pool(client: &Client) -> Lock {
    ///     client.semaphore("workers", 4).fair() // this number never changes
    /// }
    ///
    /// async fn set_pool_size(client: &Client, size: u32) -> Result<(), LockError> {
    ///     pool(client).resize(size).await
    /// }
    /// ```
    ///
    /// Do not resize at startup, or an old process that restarts sets its size again. On a backend
    /// without `resize`, give the new pool a new name; both pools admit jobs until the old
    /// processes have stopped.
    #[doc(alias = "add_permits", alias = "setPermits", alias = "pause")]
    pub async fn resize(&self, permits: u32) -> Result<(), LockError> {
        let mut request = Request {
            permits,
            ..self.semaphore_request("resize")?
        };
        if permits > 0 {
            validate::semaphore_size(permits)?;
        }
        self.session().capabilities().require(Feature::Resize)?;
        request.ticket = match self.send(Operation::PrepareResize, &request).await? {
            Reply::Number(number) => self.size_ticket(number).into(),
            other => return Err(unexpected(other)),
        };
        size_in(self.send(Operation::Resize, &request).await?, &request).map(drop)
    }

    fn semaphore_request(&self, method: &str) -> Result<Request, LockError> {
        self.validate()?;
        let name = self.names().next().unwrap_or_default();
        let Kind::Semaphore { limit } = self.options.kind else {
            return Err(not_a_semaphore(method, name));
        };
        Ok(Request {
            limit,
            ..Request::for_ticket(name, &self.size_ticket(0))
        })
    }

    fn size_ticket(&self, number: u64) -> String {
        format!("{}:{number}", self.session().config.client_id)
    }

    async fn send(&self, operation: Operation, request: &Request) -> Result<Reply, LockError> {
        let session = self.session();
        Ok(session.with_retry(|backend| backend.call(operation, request)).await?)
    }

    async fn held_locks(&self, name: &str) -> Result<Vec<LockInfo>, LockError> {
        // A snapshot for monitoring does not wait for a slot migration.
        let listing = self.session().with_retry(|backend| async move {
            backend
                .inspect_possible_holders(name)
                .await
                .or_else(BackendError::omit_migrating)
        });
        let mut locks = listing.await?;
        locks.retain(|lock| !lock.holders.is_empty());
        Ok(locks)
    }
}

impl Guard {
    /// Returns the number of semaphore permits held, or 1 for any other lock and a multi-lock.
    pub fn permits(&self) -> u32 {
        let view = self.parts[0].view();
        if view.kind.is_semaphore() && self.multi.is_none() {
            view.permits()
        } else {
            1
        }
    }

    /// Releases `count` of the permits acquired with [`Lock::weight`], and keeps the rest.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Refused`], and changes nothing, if no permit would remain or the
    /// backend is not Redis, PostgreSQL, MySQL or memory. Returns [`LockError::Lost`] if the lock was lost.
    ///
    /// # Cancel safety
    ///
    /// After cancellation or [`LockError::Unavailable`], the permits are no longer this guard's, but
    /// may stay unavailable to others until the guard is released or this is called with zero.
    pub async fn release_permits(&mut self, count: u32) -> Result<(), LockError> {
        if !self.parts[0].view().kind.is_semaphore() || self.multi.is_some() {
            return Err(not_a_semaphore("release_permits", self.name()));
        }
        self.session().capabilities().require(Feature::Transfer)?;
        let held = self.permits();
        if count >= held {
            return Err(LockError::Refused(format!(
                "cannot release {count} of {held} permits: one must remain (use unlock to release all)"
            )));
        }
        if !self.is_held() {
            return Err(LockError::Lost);
        }
        let ticket = self.parts[0].view().pin_ticket();
        OwnedTicket::shrink(self.session(), &ticket, held - count).await
    }
}

fn size_in(reply: Reply, request: &Request) -> Result<u32, LockError> {
    match reply {
        Reply::Size(size) => Ok(size),
        Reply::LimitMismatch(limit) => Err(LockError::limit_mismatch(
            &request.lock,
            request.limit,
            limit,
        )),
        other => Err(unexpected(other)),
    }
}

fn unexpected(reply: Reply) -> LockError {
    codec::unexpected_reply(&format!("{reply:?}")).into()
}

fn not_a_semaphore(method: &str, name: &str) -> LockError {
    LockError::Refused(format!(
        "cannot call {method} on {}: expected a lock from Client::semaphore",
        quote(name)
    ))
}
