//! The other Rust lock implementations.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::bail;
use distkit::lock::{LockOptions, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redis::aio::{ConnectionLike, ConnectionManager};
use redis::{Cmd, Script, Value};
use rslock::LockManager;

use crate::Result;
use crate::workload::{Locks, Mode, implement_locks};

const LEASE: Duration = Duration::from_secs(30);
static COMPARE_AND_DELETE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end",
    )
});

implement_locks!(released);

/// The baseline: `SET NX PX`, retried after a pause, and released with compare-and-delete.
#[derive(Clone)]
pub struct SetNx<C> {
    pub connection: C,
    pub pause: Duration,
}

pub struct SetNxGuard {
    name: String,
    token: String,
}

impl<C: ConnectionLike + Clone> SetNx<C> {
    async fn query(&self, args: &[&str]) -> Result<Value> {
        let mut command = Cmd::new();
        command.arg(args);
        Ok(command.query_async(&mut self.connection.clone()).await?)
    }
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> Locks for SetNx<C> {
    type Held = SetNxGuard;

    async fn lock(&self, name: &str, _: Mode) -> Result<SetNxGuard> {
        let token = fastrand::u64(..).to_string();
        let set = ["SET", name, &token, "NX", "PX", "30000"];
        while self.query(&set).await? == Value::Nil {
            tokio::time::sleep(self.pause).await;
        }
        let name = name.to_owned();
        Ok(SetNxGuard { name, token })
    }

    async fn unlock(&self, held: SetNxGuard) -> Result {
        let mut delete = COMPARE_AND_DELETE.key(&held.name);
        Ok(delete.arg(&held.token).invoke_async(&mut self.connection.clone()).await?)
    }
}

#[derive(Clone)]
pub struct Distkit(pub ConnectionManager);

pub enum DistkitGuard {
    Mutex(MutexGuard),
    Read(RwLockReadGuard),
    Write(RwLockWriteGuard),
}

impl Locks for Distkit {
    type Held = DistkitGuard;

    async fn lock(&self, name: &str, mode: Mode) -> Result<DistkitGuard> {
        let options = LockOptions::new(name.to_owned().try_into()?, self.0.clone());
        Ok(match mode {
            Mode::Read => DistkitGuard::Read(RwLock::new(options).read().await?),
            Mode::Write => DistkitGuard::Write(RwLock::new(options).write().await?),
            _ => DistkitGuard::Mutex(Mutex::new(options).lock().await?),
        })
    }

    async fn unlock(&self, held: DistkitGuard) -> Result {
        match held {
            DistkitGuard::Mutex(guard) => _ = guard.release().await?,
            DistkitGuard::Read(guard) => _ = guard.release().await?,
            DistkitGuard::Write(guard) => _ = guard.release().await?,
        }
        Ok(())
    }
}

#[derive(Clone)]
pub struct Redissun(pub redissun::Client);

impl Locks for Redissun {
    type Held = redissun::LockGuard;

    async fn lock(&self, name: &str, mode: Mode) -> Result<redissun::LockGuard> {
        Ok(match mode {
            Mode::Plain => self.0.lock(name).lock().await?,
            Mode::Fair => self.0.fair_lock(name).lock().await?,
            Mode::Read => self.0.rw_lock(name).read().await?,
            Mode::Write => self.0.rw_lock(name).write().await?,
            Mode::Permit { .. } => bail!("redissun's permits have no lease, and are not compared"),
        })
    }

    async fn unlock(&self, held: redissun::LockGuard) -> Result {
        Ok(held.unlock().await?)
    }

    fn drop_guard(&self, held: redissun::LockGuard) {
        drop(held);
    }
}

#[derive(Clone)]
pub struct Rslock(pub LockManager);

impl Locks for Rslock {
    type Held = rslock::Lock;

    async fn lock(&self, name: &str, _: Mode) -> Result<rslock::Lock> {
        loop {
            if let Ok(lock) = self.0.lock(name.as_bytes(), LEASE).await {
                return Ok(lock);
            }
        }
    }

    async fn unlock(&self, held: rslock::Lock) -> Result {
        self.0.unlock(&held).await;
        Ok(())
    }
}
