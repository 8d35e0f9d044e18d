//! One PostgreSQL server, which does not flush to disk and admits 200 connections.

use std::fs;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use async_trait::async_trait;
use support::service::Service;
use tokio_postgres::{Client, NoTls};

use super::{Data, Deployment};
use crate::usage::CpuMeter;

pub struct Postgres {
    service: Service,
    admin: Admin,
    cpu: CpuMeter,
}

struct Admin {
    client: Client,
    /// The file that lists the server's processes.
    children: String,
}

impl Admin {
    async fn connect(service: &Service) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(&service.url(), NoTls).await?;
        tokio::spawn(connection);
        let query = r"SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)";
        let pid: String = client.query_one(query, &[]).await?.get(0);
        let children = format!("/proc/{pid}/task/{pid}/children");
        Ok(Self { client, children })
    }
}

impl Postgres {
    pub async fn start() -> Result<Self> {
        let service = Service::postgres();
        Ok(Self {
            admin: Admin::connect(&service).await?,
            cpu: CpuMeter::new()?,
            service,
        })
    }
}

#[async_trait(?Send)]
impl Deployment for Postgres {
    fn url(&self) -> String {
        self.service.url()
    }

    fn cpu_time(&mut self) -> Duration {
        let pids = fs::read_to_string(&self.admin.children).expect("list the server's processes");
        self.cpu
            .read(pids.split_whitespace().map(|pid| pid.parse().expect("a process ID")))
    }

    async fn stored_bytes(&self) -> Result<i64> {
        let query = "SELECT pg_total_relation_size('lockwright.ticket')";
        Ok(self.admin.client.query_one(query, &[]).await?.get(0))
    }

    async fn disconnect_clients(&mut self) -> Result<()> {
        let query = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                     WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        ensure!(
            self.admin.client.execute(query, &[]).await? > 0,
            "no client was connected"
        );
        Ok(())
    }

    async fn stall(&mut self, time: Duration) -> Result<()> {
        let seconds = time.as_secs_f64();
        let block = format!("BEGIN; LOCK lockwright.ticket; SELECT pg_sleep({seconds}); COMMIT");
        Ok(self.admin.client.batch_execute(&block).await?)
    }

    async fn restart(&mut self, data: Data) -> Result<()> {
        if data == Data::Lost {
            self.admin.client.batch_execute("TRUNCATE lockwright.ticket").await?;
        }
        self.service.restart();
        self.admin = Admin::connect(&self.service).await?;
        Ok(())
    }

    async fn fail_over(&mut self) -> Result<()> {
        bail!("this PostgreSQL has no standby")
    }
}
