// Both builds share the summary that the Redis script keeps of many readers. Included by
// `rolling_upgrade.rs`.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use support::progress::{count_reaches, while_rising};
use support::server::Server;
use support::time::with_timeout;
use tokio::time::sleep;

/// More than the script needs to write a summary.
const READERS_PER_BUILD: usize = 12;
/// A lock with `max_hold` has a ticket of its own, instead of sharing its client's.
const MAX_HOLD: Duration = Duration::from_secs(3600);
const BUILDS: [Build; 2] = [Build::Current, Build::Released];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Build {
    Current,
    Released,
}

#[derive(Clone, Copy)]
enum Mode {
    Read,
    Write,
}

/// Holds a value of either build.
enum Either<C, R> {
    Current(C),
    Released(R),
}

type Lock = Either<lockwright::Lock, released::Lock>;
type Guard = Either<lockwright::Guard, released::Guard>;

impl Lock {
    async fn lock(self) -> Result<Guard> {
        Ok(match self {
            Self::Current(lock) => Guard::Current(lock.await?),
            Self::Released(lock) => Guard::Released(lock.await?),
        })
    }

    async fn try_lock(self) -> Result<Option<Guard>> {
        Ok(match self {
            Self::Current(lock) => lock.try_lock().await?.map(Guard::Current),
            Self::Released(lock) => lock.try_lock().await?.map(Guard::Released),
        })
    }
}

impl Guard {
    fn token(&self) -> i64 {
        match self {
            Self::Current(guard) => guard.token(),
            Self::Released(guard) => guard.token(),
        }
    }

    async fn unlock(self) -> Result<()> {
        match self {
            Self::Current(guard) => guard.unlock().await?,
            Self::Released(guard) => guard.unlock().await?,
        }
        Ok(())
    }
}

/// One read/write lock, with a client of each build.
struct Fixture {
    current: lockwright::Client,
    released: released::Client,
    server: Server,
}

impl Fixture {
    async fn start() -> Result<Self> {
        let server = Server::start();
        Ok(Self {
            current: lockwright::Client::connect(server.url()).await?,
            released: released::Client::connect(server.url()).await?,
            server,
        })
    }

    fn lock(&self, build: Build, mode: Mode) -> Lock {
        let (current, released) = (self.current.rw_lock("a"), self.released.rw_lock("a"));
        match (build, mode) {
            (Build::Current, Mode::Read) => Lock::Current(current.read().max_hold(MAX_HOLD)),
            (Build::Current, Mode::Write) => Lock::Current(current.write().max_hold(MAX_HOLD)),
            (Build::Released, Mode::Read) => Lock::Released(released.read().max_hold(MAX_HOLD)),
            (Build::Released, Mode::Write) => Lock::Released(released.write().max_hold(MAX_HOLD)),
        }
    }

    async fn add_readers(&self, build: Build) -> Result<Vec<Guard>> {
        let mut readers = Vec::new();
        for _ in 0..READERS_PER_BUILD {
            let reader = self.lock(build, Mode::Read).try_lock().await?;
            readers.push(reader.context("readers must share the lock")?);
        }
        Ok(readers)
    }

    /// Adds readers of the current build until the script has written its summary.
    async fn add_summarized_readers(&self) -> Result<Vec<Guard>> {
        let mut readers = Vec::new();
        for _ in 0..5 {
            readers.extend(self.add_readers(Build::Current).await?);
            let command = ["HEXISTS", "lockwright:{a}", "readers:0"];
            if self.server.connection().ok(&command).int() == 1 {
                return Ok(readers);
            }
        }
        anyhow::bail!("{} readers left no summary", readers.len())
    }

    async fn assert_excluded(&self, mode: Mode, case: &str) -> Result<()> {
        for build in BUILDS {
            let guard = self.lock(build, mode).try_lock().await?;
            assert!(guard.is_none(), "{build:?} was admitted: {case}");
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_writer_follows_the_last_reader() -> Result<()> {
    let fixture = Fixture::start().await?;
    for writer_build in BUILDS {
        for last_build in BUILDS {
            let case = format!("{writer_build:?} writer, {last_build:?} readers leave last");
            let mut readers = fixture.add_summarized_readers().await?;
            readers.extend(fixture.add_readers(Build::Released).await?);
            readers.extend(fixture.add_summarized_readers().await?);
            let seen = fixture.released.inspect("a").await?.remove(0);
            assert_eq!(seen.holders.len(), readers.len(), "{case}");
            let token = readers.iter().map(Guard::token).max();

            let writer = tokio::spawn(fixture.lock(writer_build, Mode::Write).lock());
            wait_for_waiters!(fixture.current, "a", 1).await;
            fixture.assert_excluded(Mode::Read, &case).await?;
            readers.sort_by_key(|reader| {
                matches!(reader, Guard::Current(_)) == (last_build == Build::Current)
            });
            for reader in readers {
                let seen = fixture.current.inspect("a").await?.remove(0);
                assert!(seen.holders.iter().all(|holder| holder.is_read), "{case}");
                reader.unlock().await?;
            }

            let writer = with_timeout("the handoff", writer).await??;
            assert!(Some(writer.token()) > token, "{case}");
            fixture.assert_excluded(Mode::Read, &case).await?;
            writer.unlock().await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn released_readers_exclude_writers_after_the_others_have_left() -> Result<()> {
    let fixture = Fixture::start().await?;
    let summarized = fixture.add_summarized_readers().await?;
    let others = fixture.add_readers(Build::Released).await?;
    for reader in summarized {
        reader.unlock().await?;
    }
    for reader in others {
        fixture.assert_excluded(Mode::Write, "beside readers").await?;
        reader.unlock().await?;
    }
    let writer = fixture.lock(Build::Current, Mode::Write).try_lock().await?;
    writer.context("the lock must be free")?.unlock().await
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_release_leaves_no_summary_that_admits_readers() -> Result<()> {
    let fixture = Fixture::start().await?;
    // The released script removes every reader, including those that the summary counts.
    let readers = fixture.add_summarized_readers().await?;
    let seen = fixture.released.inspect("a").await?.remove(0);
    fixture.released.force_release(&seen).await?;

    let writer = fixture.lock(Build::Released, Mode::Write).try_lock().await?;
    let writer = writer.context("the lock must be free")?;
    assert!(readers.iter().all(|reader| reader.token() < writer.token()));
    fixture.assert_excluded(Mode::Read, "beside a writer").await?;
    writer.unlock().await
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_and_writers_never_overlap() -> Result<()> {
    let fixture = Fixture::start().await?;
    let (readers, is_writing) = (AtomicUsize::new(0), AtomicBool::new(false));
    let (largest_token, write_token) = (AtomicI64::new(0), AtomicI64::new(0));
    let (writers_left, reads) = (AtomicUsize::new(BUILDS.len()), AtomicUsize::new(0));

    let read = async |index: usize| {
        while writers_left.load(SeqCst) > 0 {
            let guard = fixture.lock(BUILDS[index % 2], Mode::Read).lock().await?;
            readers.fetch_add(1, SeqCst);
            assert!(!is_writing.load(SeqCst), "a reader joined a writer");
            assert!(guard.token() >= write_token.load(SeqCst), "the token fell");
            largest_token.fetch_max(guard.token(), SeqCst);
            sleep(Duration::from_millis(2 + index as u64)).await;
            readers.fetch_sub(1, SeqCst);
            guard.unlock().await?;
            reads.fetch_add(1, SeqCst);
        }
        anyhow::Ok(())
    };
    let write = async |build| {
        for _ in 0..20 {
            // Lets readers join and leave each other between the writes.
            let target = reads.load(SeqCst) + 4 * READERS_PER_BUILD;
            count_reaches("reads", target, async || reads.load(SeqCst)).await;
            let guard = fixture.lock(build, Mode::Write).lock().await?;
            assert!(!is_writing.swap(true, SeqCst), "two writers");
            assert_eq!(readers.load(SeqCst), 0, "a writer joined readers");
            let previous = largest_token.swap(guard.token(), SeqCst);
            assert!(guard.token() > previous, "the token fell");
            write_token.store(guard.token(), SeqCst);
            sleep(Duration::from_millis(2)).await;
            is_writing.store(false, SeqCst);
            guard.unlock().await?;
        }
        writers_left.fetch_sub(1, SeqCst);
        anyhow::Ok(())
    };
    let workload = async {
        tokio::try_join!(
            try_join_all((0..2 * READERS_PER_BUILD).map(read)),
            try_join_all(BUILDS.map(write)),
        )
    };
    while_rising(|| write_token.load(SeqCst), workload).await?;
    Ok(())
}
