//! The healthy members, and what is done to all of them.

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Result;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::time::sleep;

use crate::member::{Member, PAGE, World};
use crate::options::Options;
use crate::recorder::Failure;

/// The members that start, fill their caches or are replaced at a time.
const WAVE: usize = 4;

pub struct Fleet {
    pub url: String,
    pub world: Arc<World>,
    members: Mutex<Vec<Arc<Member>>>,
}

impl Fleet {
    pub async fn connect(url: String, options: &Options) -> Result<Arc<Self>> {
        let world = World::new(options.entries);
        let connecting =
            stream::iter(0..options.clients).map(|_| Member::connect(&url, world.clone()));
        let members = Mutex::new(connecting.buffer_unordered(WAVE).try_collect().await?);
        Ok(Arc::new(Self {
            url,
            world,
            members,
        }))
    }

    fn slots(&self) -> MutexGuard<'_, Vec<Arc<Member>>> {
        self.members.lock().expect("no panic under this lock")
    }

    pub fn members(&self) -> Vec<Arc<Member>> {
        self.slots().clone()
    }

    pub fn any_member(&self) -> Arc<Member> {
        fastrand::choice(&*self.slots()).expect("at least one member").clone()
    }

    /// Runs `work` for each member, a few at a time.
    pub async fn for_each(
        &self,
        work: impl AsyncFn(&Member) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let members = self.members();
        stream::iter(&members)
            .map(Ok)
            .try_for_each_concurrent(WAVE, |it| work(it))
            .await
    }

    /// Makes each member a past writer of the first `count` keys.
    pub async fn write_keys(&self, count: usize) -> Result<(), Failure> {
        for member in self.members() {
            let write = async |key: usize| {
                member
                    .cache
                    .write(&key.to_string())
                    .call(|_| async { Ok::<_, Failure>(()) })
                    .await
            };
            stream::iter(0..count).map(Ok).try_for_each_concurrent(PAGE, &write).await?;
        }
        Ok(())
    }

    pub async fn replace_all(&self) -> Result<()> {
        let slots = stream::iter(0..self.slots().len());
        slots.map(Ok).try_for_each_concurrent(WAVE, |slot| self.replace(slot)).await
    }

    /// The new member fills its cache before it gets traffic. The old one finishes its calls.
    async fn replace(&self, slot: usize) -> Result<()> {
        let new = Member::connect(&self.url, self.world.clone()).await?;
        new.hold_lock().await?;
        self.world.record(new.fill().await);
        let old = mem::replace(&mut self.slots()[slot], new);
        while Arc::strong_count(&old) > 1 {
            sleep(Duration::from_millis(10)).await;
        }
        Arc::into_inner(old).expect("its calls have ended").close().await;
        Ok(())
    }
}
