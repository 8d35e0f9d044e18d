//! Reads one Sentinel's view of the primary.
//!
//! A poll asks only for the address. The epoch comes in a much longer reply, so it is read only at
//! the start, after a failure, and when the address has changed.

use futures_util::future::join3;
use tokio::time::Instant;

use super::reports::View;
use super::{POLL_INTERVAL, within};
use crate::backend::redis::driver::CONNECT_TIMEOUT;
use crate::backend::redis::raw::RawConnection;
use crate::protocol::{BackendError, Cause, Result};
use crate::url::{Address, HostPort};

pub struct ViewReader<'a> {
    group: &'a str,
    latest: Option<View>,
    due_at: Instant,
    /// The minimal ACL denies it, and each attempt would count in the Sentinel's `ACL LOG`.
    is_epoch_denied: bool,
}

impl<'a> ViewReader<'a> {
    pub fn new(group: &'a str) -> Self {
        Self {
            group,
            latest: None,
            due_at: Instant::now(),
            is_epoch_denied: false,
        }
    }

    /// Returns the time of the next poll.
    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Returns the server that the latest reply has named.
    pub fn primary(&self) -> Option<&Address> {
        Some(&self.latest.as_ref()?.address)
    }

    /// Discards the view of a Sentinel that may have restarted.
    pub fn forget(&mut self) {
        self.latest = None;
    }

    /// Returns the view if it has changed or a poll is due. The failovers of other groups are
    /// announced too, and a burst of them must not make a lagging majority look stable.
    pub async fn read(&mut self, sentinel: &RawConnection) -> Result<Option<View>> {
        if let Some(latest) = &self.latest
            && latest.address == within(POLL_INTERVAL, self.address(sentinel)).await?
        {
            if Instant::now() < self.due_at {
                return Ok(None);
            }
        } else {
            self.latest = Some(within(CONNECT_TIMEOUT, self.view(sentinel)).await?);
        }
        self.due_at = Instant::now() + POLL_INTERVAL;
        Ok(self.latest.clone())
    }

    /// While a Sentinel leads a failover, `SENTINEL MASTER` has the new epoch and the old address.
    /// So the address is read before and after it, in the same round trip.
    async fn view(&mut self, sentinel: &RawConnection) -> Result<View> {
        if self.is_epoch_denied {
            let address = self.address(sentinel).await?;
            return Ok(View {
                address,
                epoch: None,
            });
        }
        let (before, epoch, after) = join3(
            self.address(sentinel),
            self.number(sentinel, "config-epoch"),
            self.address(sentinel),
        )
        .await;
        self.is_epoch_denied = epoch.as_ref().is_err_and(|it| *it.cause() == Cause::Denied);
        let (before, address) = (before?, after?);
        let epoch = epoch.ok().flatten().filter(|_| before == address);
        Ok(View { address, epoch })
    }

    /// Reads a field of the long reply.
    pub async fn number(&self, sentinel: &RawConnection, name: &str) -> Result<Option<u64>> {
        let fields = sentinel.send(&["SENTINEL", "MASTER", self.group]).await?;
        let field = fields.chunks_exact(2).find(|field| field[0] == name);
        Ok(field.and_then(|field| field[1].parse().ok()))
    }

    async fn address(&self, sentinel: &RawConnection) -> Result<Address> {
        let reply = sentinel.send(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.group]).await?;
        let Ok([host, port]) = <[String; 2]>::try_from(reply) else {
            return Err(BackendError::permanent(
                "no such group (the URL's path must be the name given to `sentinel monitor`)",
            ));
        };
        let port = port.parse().unwrap_or(0);
        Ok(Address::Tcp(HostPort { host, port }))
    }
}
