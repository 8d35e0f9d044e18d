//! Holds listings back while other requests overtake them, as a backlog behind a pooler does.

use tokio::sync::watch;

#[derive(Clone, Default)]
pub struct ListingGate {
    is_closed: watch::Sender<bool>,
}

impl ListingGate {
    pub fn close(&self) {
        self.is_closed.send_replace(true);
    }

    pub fn open(&self) {
        self.is_closed.send_replace(false);
    }

    /// Returns the number of listings that are held back, and have not been cancelled.
    pub fn waiting(&self) -> usize {
        self.is_closed.receiver_count()
    }

    pub(super) async fn pass(&self) {
        if *self.is_closed.borrow() {
            let _ = self.is_closed.subscribe().wait_for(|is_closed| !is_closed).await;
        }
    }
}
