//! A job that sends invoices, and the count of its effects.
//!
//! A write sends one invoice and then marks it. Nothing is idempotent or fenced, so only the lock
//! prevents a repetition.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use support::failures::Failure;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The number of invoices in a job of many writes.
pub const BATCH: usize = 40;
/// The number of those that the first host has marked when it meets its fault.
pub const BEFORE_FAULT: usize = 10;

/// The invoice that [`Ledger::reject_bad_invoice`] makes undeliverable.
pub const BAD_INVOICE: usize = 3;

pub const WRITE_TIME: Duration = Duration::from_millis(10);
/// The limit that the manual asks the reader to put within a write.
const WRITE_LIMIT: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq)]
pub enum Host {
    First,
    Second,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Effects {
    /// Invoices that the first host has sent and marked.
    pub by_first_host: usize,
    /// Those among them that it marked after the second host had started.
    pub overlapping: usize,
    /// Writes that ended between sending and marking.
    pub cut_short: usize,
    /// Sendings of an invoice beyond its first.
    pub repeated: usize,
    /// Invoices that no host has marked.
    pub missing: usize,
    /// Whether the job started on the second host, even if it found nothing to do.
    pub has_second_run: bool,
}

#[derive(Clone, Copy, Default)]
struct Invoice {
    is_sent: bool,
    is_marked: bool,
}

/// The first host pauses within one write, which is the worst moment for a fault.
#[derive(Clone, Copy, PartialEq)]
enum FirstHost {
    Starting,
    Paused,
    Resumed,
    Failed(Failure),
}

/// What a write does with an invoice that can never be sent.
#[derive(Clone, Copy)]
pub enum Rejection {
    ReturnError,
    RecordAsProgress,
}

/// The database that both hosts share.
pub struct Ledger {
    invoices: Mutex<Vec<Invoice>>,
    effects: Mutex<Effects>,
    first_host: watch::Sender<FirstHost>,
    pause_at: usize,
    is_down: AtomicBool,
    rejection: OnceLock<Rejection>,
}

impl Ledger {
    pub fn new(size: usize) -> Arc<Self> {
        Arc::new(Self {
            invoices: Mutex::new(vec![Invoice::default(); size]),
            effects: Mutex::new(Effects {
                missing: size,
                ..Effects::default()
            }),
            first_host: watch::Sender::new(FirstHost::Starting),
            pause_at: BEFORE_FAULT.min(size - 1),
            is_down: AtomicBool::new(false),
            rejection: OnceLock::new(),
        })
    }

    pub fn open(self: &Arc<Self>, host: Host) -> Invoices {
        Invoices {
            ledger: self.clone(),
            host,
        }
    }

    pub fn effects(&self) -> Effects {
        *self.effects.lock().unwrap()
    }

    pub fn is_paused(&self) -> bool {
        *self.first_host.borrow() == FirstHost::Paused
    }

    pub fn resume(&self) {
        self.first_host.send_replace(FirstHost::Resumed);
    }

    /// Ends the paused write with a failure of its own, before it has marked its invoice.
    pub fn fail_paused_write(&self, failure: Failure) {
        self.first_host.send_replace(FirstHost::Failed(failure));
    }

    /// While the database is down, invoices can be sent, but neither listed nor marked.
    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, SeqCst);
    }

    pub fn reject_bad_invoice(&self, rejection: Rejection) {
        assert!(self.rejection.set(rejection).is_ok());
    }

    /// Each write that is in progress keeps a reference to the ledger.
    pub fn is_idle(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1
    }
}

/// One host's connection to the ledger.
#[derive(Clone)]
pub struct Invoices {
    ledger: Arc<Ledger>,
    host: Host,
}

impl Invoices {
    pub async fn unsent(&self) -> Result<Vec<usize>> {
        self.ensure_up()?;
        self.ledger.effects.lock().unwrap().has_second_run |= self.host == Host::Second;
        let invoices = self.ledger.invoices.lock().unwrap();
        Ok((0..invoices.len()).filter(|&id| !invoices[id].is_marked).collect())
    }

    pub async fn send_and_mark(self, id: usize) -> Result<()> {
        match self.ledger.rejection.get().filter(|_| id == BAD_INVOICE) {
            Some(Rejection::ReturnError) => bail!("invoice {id} has no address"),
            Some(Rejection::RecordAsProgress) => {
                self.mark_as_undeliverable(id);
                return Ok(());
            }
            None => self.send(id),
        }
        if self.host == Host::First && id == self.ledger.pause_at {
            self.pause_once().await?;
        }
        sleep(WRITE_TIME).await;
        self.ensure_up()?;
        self.mark(id);
        Ok(())
    }

    /// The whole job, which takes no lock itself.
    pub async fn job(self) -> Result<()> {
        for id in self.unsent().await? {
            self.clone().send_and_mark(id).await?;
        }
        Ok(())
    }

    async fn pause_once(&self) -> Result<()> {
        let mut state = self.ledger.first_host.subscribe();
        if *state.borrow() == FirstHost::Starting {
            self.ledger.first_host.send_replace(FirstHost::Paused);
            let next = *state.wait_for(|it| *it != FirstHost::Paused).await?;
            if let FirstHost::Failed(failure) = next {
                timeout(WRITE_LIMIT, failure.strike_work(WRITE_LIMIT)).await??;
            }
        }
        Ok(())
    }

    fn ensure_up(&self) -> Result<()> {
        ensure!(!self.ledger.is_down.load(SeqCst), "the database is down");
        Ok(())
    }

    fn mark_as_undeliverable(&self, id: usize) {
        self.ledger.invoices.lock().unwrap()[id].is_marked = true;
        self.ledger.effects.lock().unwrap().missing -= 1;
    }

    fn send(&self, id: usize) {
        let invoice = &mut self.ledger.invoices.lock().unwrap()[id];
        let mut effects = self.ledger.effects.lock().unwrap();
        effects.repeated += usize::from(invoice.is_sent);
        effects.cut_short += 1; // until it is marked
        invoice.is_sent = true;
    }

    fn mark(&self, id: usize) {
        let invoice = &mut self.ledger.invoices.lock().unwrap()[id];
        let mut effects = self.ledger.effects.lock().unwrap();
        effects.cut_short -= 1;
        effects.missing -= usize::from(!invoice.is_marked);
        invoice.is_marked = true;
        if self.host == Host::First {
            effects.by_first_host += 1;
            effects.overlapping += usize::from(effects.has_second_run);
        }
    }
}
