//! Two tenants use the same account IDs on two hosts. Each answer and each row must be their own.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use lockwright::Client;
use support::database::{Servers, connect, create_tables, until};
use support::failures::{Failure, run_each};
use support::http::{Response, request};
use support::logs;
use support::service::Service;
use support::time::{eventually, with_timeout, with_timeout_after};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::layer::SubscriberExt;

use super::checkpoints::Resume;
use super::reads::Read;
use super::service::{ACCOUNTS, App, CREATE_ROLE, SCHEMA, TENANTS, WithoutTenant};
use super::writes::Write;
use super::*;
use crate::parcel::{LONG_LEASE, SHORT_LEASE, WORK_LIMIT};

/// The tenant whose requests meet a failure, and the one that keeps working meanwhile.
const STRUCK: i32 = TENANTS[0];
const BYSTANDER: i32 = TENANTS[1];

/// For a transaction that must not run out of time, however slow the machine is.
const GENEROUS_LIMIT: Duration = Duration::from_secs(60);

/// The requests that each failure strikes together, one for each account.
const STRUCK_WAYS: [Way; ACCOUNTS.len()] = [
    Way::Write(Write::Transaction),
    Way::Write(Write::Job),
    Way::Write(Write::ToCompletion),
    Way::Read(Read::KeyedGetWith),
];

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn each_way_to_run_work_keeps_its_tenant() -> Result<()> {
    let case = Case::start(&start_postgres().await?, LONG_LEASE, GENEROUS_LIMIT).await?;
    // Each read follows a write, so that it misses its cache, and follows the other tenant on its host.
    let ways = Read::ALL.into_iter().zip(Write::ALL.into_iter().cycle());
    for (read, write) in ways {
        for host in [&case.first, &case.second] {
            for way in [Way::Write(write), Way::Read(read)] {
                for tenant in TENANTS {
                    case.check(host, &case.call(tenant, ACCOUNTS[0], way)).await?;
                }
            }
        }
    }
    case.audit().await
}

#[tokio::test]
#[ignore = "needs Redis and PostgreSQL"]
async fn refresh_keeps_its_tenant() -> Result<()> {
    let case = Case::start(&start_postgres().await?, LONG_LEASE, GENEROUS_LIMIT).await?;
    let look_up = |tenant| case.call(tenant, ACCOUNTS[0], Way::Read(Read::Refresh));
    for host in [&case.first, &case.second] {
        for tenant in TENANTS {
            case.check(host, &look_up(tenant)).await?;
        }
    }
    // No lock covers this change, so only a refresh can bring it into the caches.
    case.servers.database.batch_execute("UPDATE account SET balance = 7").await?;
    for host in [&case.first, &case.second] {
        for tenant in TENANTS {
            let is_refreshed = async || {
                let text = host.answer(&look_up(tenant)).await?;
                let balance = text.strip_prefix(&format!("tenant {tenant} has "));
                Ok(balance.with_context(|| format!("tenant {tenant} has read {text:?}"))? == "7")
            };
            until("the refresh", is_refreshed).await?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis and PostgreSQL"]
fn tenants_stay_apart_through_every_failure() -> Result<()> {
    let postgres = tokio::runtime::Runtime::new()?.block_on(start_postgres())?;
    run_each(&Failure::ALL, async |failure| {
        let host_dies = matches!(failure, Failure::HostIsKilled | Failure::HostGoesSilent);
        let lease = if host_dies { SHORT_LEASE } else { LONG_LEASE };
        let limit = match failure {
            Failure::CallerHangsUp => GENEROUS_LIMIT,
            _ => WORK_LIMIT,
        };
        let mut case = Case::start(&postgres, lease, limit).await?;
        // This leaves the bystander's setting on the connections, and its values in the caches.
        case.work_as(BYSTANDER, &case.first).await?;

        let calls = case.calls(STRUCK);
        let mut paused = try_join_all(calls.iter().map(|call| case.first.pause(call))).await?;
        match failure {
            Failure::WorkFails
            | Failure::WorkPanics
            | Failure::WorkHangs
            | Failure::WorkOutlastsLimit
            | Failure::DatabaseRefuses => {
                let failed = try_join_all(paused.drain(..).map(|it| it.fail_with(failure)));
                tokio::try_join!(failed, case.work_as(BYSTANDER, &case.first))?;
                case.audit().await?;
            }
            Failure::CallerHangsUp => {
                paused.iter().for_each(|it| it.caller.abort());
                eventually("the handlers' end", || case.first.app.handlers.is_empty()).await;
                paused.clear();
                case.work_as(BYSTANDER, &case.first).await?;
                case.only_the_write_in_a_task_finishes(&calls).await?;
            }
            Failure::HostIsKilled => case.servers.network.kill(),
            Failure::HostGoesSilent => case.servers.network.go_silent(),
            Failure::RedisRestarts => {
                case.servers.redis.restart();
                paused.drain(..).for_each(|it| drop(it.resume));
            }
        }

        // The callers repeat their requests on the other host, beside the bystander's.
        let retries = try_join_all(calls.iter().map(|call| case.check(&case.second, call)));
        tokio::try_join!(retries, case.work_as(BYSTANDER, &case.second))?;

        // A host that was cut off returns, and its paused work continues.
        if host_dies {
            case.servers.network.heal();
        }
        drop(paused);
        for host in [&case.first, &case.second] {
            tokio::try_join!(case.work_as(STRUCK, host), case.work_as(BYSTANDER, host))?;
        }
        case.audit().await
    });
    Ok(())
}

async fn start_postgres() -> Result<Arc<Service>> {
    let postgres = Arc::new(Service::postgres());
    connect(&postgres.url()).await?.batch_execute(CREATE_ROLE).await?;
    Ok(postgres)
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Read(Read),
    Write(Write),
}

/// One request, as its caller knows it.
#[derive(Clone, Copy, Debug)]
struct Call {
    tenant: i32,
    account: i64,
    way: Way,
    number: i64,
}

impl Call {
    async fn send(self, port: u16) -> Result<Response> {
        let Self {
            account, number, ..
        } = self;
        let route = match self.way {
            Way::Read(way) => format!("GET /accounts/{account}/{way:?}/{number}"),
            Way::Write(way) => format!("POST /deposits/{account}/{way:?}/{number}"),
        };
        request(port, &route, &format!("Tenant: {}", self.tenant), "").await
    }
}

struct Host {
    app: Arc<App>,
    port: u16,
}

impl Host {
    async fn start(app: App) -> Result<Self> {
        let (app, listener) = (Arc::new(app), TcpListener::bind("127.0.0.1:0").await?);
        let port = listener.local_addr()?.port();
        tokio::spawn(axum::serve(listener, app.clone().router()).into_future());
        Ok(Self { app, port })
    }

    /// Repeats the request while it gets 503.
    async fn answer(&self, call: &Call) -> Result<String> {
        let answered = async {
            loop {
                let Response { status, body } = call.send(self.port).await?;
                if status != 503 {
                    ensure!(status == 200, "{call:?} got {status}: {body}");
                    return Ok(body);
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        // PostgreSQL frees the fence of a silent host only after 5/4 of the limit.
        with_timeout_after(
            &format!("an answer to {call:?}"),
            WORK_LIMIT * 5 / 4,
            answered,
        )
        .await
    }

    async fn pause(&self, call: &Call) -> Result<Paused> {
        let arrived = self.app.checkpoints.pause(call.number);
        let mut caller = tokio::spawn(call.send(self.port));
        tokio::select! {
            resume = with_timeout("the work to pause", arrived) => Ok(Paused { caller, resume: resume? }),
            response = &mut caller => anyhow::bail!("{call:?} has not paused: {}", response??.body),
        }
    }
}

/// A request that waits within its work. A write has made its changes by then, but not committed them.
struct Paused {
    caller: JoinHandle<Result<Response>>,
    resume: Resume,
}

impl Paused {
    async fn fail_with(self, failure: Failure) -> Result<()> {
        // On a slow machine, the work may have reached its limit by now.
        let _ = self.resume.send(failure);
        let response = with_timeout_after("the failure", WORK_LIMIT, self.caller).await??;
        ensure!(response.status != 200, "failed work has succeeded");
        Ok(())
    }
}

struct Case {
    servers: Servers,
    /// The host that fails.
    first: Host,
    second: Host,
    last_number: Cell<i64>,
    /// The deposits that must be in the database, by their number.
    deposits: RefCell<BTreeMap<i64, Call>>,
    _subscriber: DefaultGuard,
}

impl Case {
    async fn start(postgres: &Arc<Service>, lease: Duration, limit: Duration) -> Result<Self> {
        let subscriber = logs::subscribe(tracing_subscriber::registry().with(LevelFilter::INFO));
        let mut servers = Servers::start_on(postgres).await?;
        create_tables(&servers.database, &["writing.md"]).await?;
        servers.database.batch_execute(SCHEMA).await?;

        let client =
            Client::connect(servers.routed_redis_url()).lease(lease).carry(&TENANT).await?;
        let first = App::new(
            client,
            &servers.routed_database_url(),
            WithoutTenant::KeepPrevious,
            limit,
        )?;
        let client = Client::connect(servers.redis.url()).carry(&TENANT).await?;
        let second = App::new(client, &servers.database_url, WithoutTenant::Clear, limit)?;
        Ok(Self {
            servers,
            first: Host::start(first).await?,
            second: Host::start(second).await?,
            last_number: Cell::default(),
            deposits: RefCell::default(),
            _subscriber: subscriber,
        })
    }

    fn call(&self, tenant: i32, account: i64, way: Way) -> Call {
        self.last_number.update(|last| last + 1);
        let number = self.last_number.get();
        Call {
            tenant,
            account,
            way,
            number,
        }
    }

    fn calls(&self, tenant: i32) -> Vec<Call> {
        let ways = ACCOUNTS.into_iter().zip(STRUCK_WAYS);
        ways.map(|(account, way)| self.call(tenant, account, way)).collect()
    }

    /// Makes each of the requests that a failure can strike, and reads its account in two ways.
    async fn work_as(&self, tenant: i32, host: &Host) -> Result<()> {
        for call in self.calls(tenant) {
            self.check(host, &call).await?;
            for read in [Read::KeyedGetWith, Read::Call] {
                self.check(host, &self.call(tenant, call.account, Way::Read(read))).await?;
            }
        }
        Ok(())
    }

    /// Records a deposit, or compares a read with the recorded deposits.
    async fn check(&self, host: &Host, call: &Call) -> Result<()> {
        let text = host.answer(call).await?;
        if let Way::Write(_) = call.way {
            self.deposits.borrow_mut().insert(call.number, *call);
            return Ok(());
        }
        let balance = self.balance(call.tenant, call.account);
        let expected = format!("tenant {} has {balance}", call.tenant);
        ensure!(
            text == expected,
            "{call:?} has read {text:?} instead of {expected:?}"
        );
        Ok(())
    }

    fn balance(&self, tenant: i32, account: i64) -> usize {
        let deposits = self.deposits.borrow();
        deposits
            .values()
            .filter(|it| (it.tenant, it.account) == (tenant, account))
            .count()
    }

    /// Its request has gone by then, and with it the scope that had the tenant.
    async fn only_the_write_in_a_task_finishes(&self, calls: &[Call]) -> Result<()> {
        let call = calls.iter().find(|it| it.way == Way::Write(Write::ToCompletion));
        let call = call.context("no such write")?;
        let select = "SELECT FROM deposit WHERE request = $1";
        let is_stored =
            async || Ok(self.servers.database.query_opt(select, &[&call.number]).await?.is_some());
        until("the write", is_stored).await?;
        self.deposits.borrow_mut().insert(call.number, *call);
        self.audit().await
    }

    /// Compares the rows of all tenants with the recorded deposits.
    async fn audit(&self) -> Result<()> {
        let database = &self.servers.database;
        let rows = database
            .query("SELECT request, tenant::int FROM deposit ORDER BY 1", &[])
            .await?;
        let stored: Vec<(i64, i32)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        let expected =
            Vec::from_iter(self.deposits.borrow().values().map(|it| (it.number, it.tenant)));
        ensure!(
            stored == expected,
            "the deposits are {stored:?} instead of {expected:?}"
        );

        for row in database.query("SELECT tenant::int, id, balance FROM account", &[]).await? {
            let (tenant, account, balance): (i32, i64, i64) = (row.get(0), row.get(1), row.get(2));
            let expected = i64::try_from(self.balance(tenant, account))?;
            ensure!(
                balance == expected,
                "account {account} of tenant {tenant} has {balance} instead of {expected}"
            );
        }
        Ok(())
    }
}
