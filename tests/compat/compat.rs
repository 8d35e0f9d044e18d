//! The latest release and the current build share locks and data.
//!
//! [`rolling_upgrade`] runs both side by side. [`stored_data`] opens what the release has left on the
//! server. The files in `scenarios` are not modules: most are included once per direction.

#[macro_use(wait_for_waiters)]
extern crate client_support;

#[macro_use]
mod directions;
mod fence_table;
mod shared_servers;

/// Defines a test for each backend, which passes `run` the URL of an empty server, database or path.
macro_rules! on_backends {
    ($($backend:ident),+ $(,)?) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $backend() -> anyhow::Result<()> {
            on_backends!(@run $backend)
        })+
    };
    (@run redis) => {{
        let server = support::server::Server::start();
        run(&server.url()).await
    }};
    (@run redis_tls) => {{
        use support::{server, tls};
        let (authority, port) = (tls::CertificateAuthority::new(), server::free_port());
        let arguments = tls::server_arguments(&authority, port, "server");
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let _server = server::Server::start_with(&arguments);
        let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"]
            .map(|name| authority.path(name).display().to_string());
        run(&format!("rediss://127.0.0.1:{port}?ca={ca}&cert={cert}&key={key}")).await
    }};
    (@run redis_cluster) => {{
        let cluster = support::cluster::Cluster::start(3, 0).await;
        run(&cluster.url()).await
    }};
    (@run redisson_cluster) => {{
        let cluster = support::cluster::Cluster::start(3, 0).await;
        run(&cluster.redisson_url()).await
    }};
    (@run postgres) => {
        run(&crate::shared_servers::new_postgres_url()).await
    };
    (@run postgres_socket) => {{
        use crate::shared_servers::{POSTGRES, new_postgres_url};
        let directory = POSTGRES.service.directory();
        run(&format!("{}?host={}", new_postgres_url(), directory.display())).await
    }};
    (@run mysql) => {
        run(&crate::shared_servers::new_mysql_url().await).await
    };
    (@run mysql_socket) => {{
        use crate::shared_servers::{MYSQL, new_mysql_url};
        let socket = MYSQL.service.directory().join("socket");
        run(&format!("{}?socket={}", new_mysql_url().await, socket.display())).await
    }};
    (@run zookeeper) => {
        run(&crate::shared_servers::new_zookeeper_url()).await
    };
    (@run $service:ident) => {{
        let server = support::service::Service::$service();
        run(&server.url()).await
    }};
}

mod rolling_upgrade;
mod stored_data;
