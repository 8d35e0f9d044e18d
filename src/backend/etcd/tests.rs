//! Reordered requests and isolated leaders, which the public API cannot produce on demand.

use support::service::Service;
use support::time::with_timeout;
use tokio::time::sleep;

use super::*;

fn connect(server: &Service) -> Result<Etcd, ConnectError> {
    let mut url = Url::parse(&server.url())?;
    let options = BackendOptions::for_test(&url, "b");
    Etcd::new(&mut url, &options, Transport::Tcp)
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn delayed_requests_do_not_restore_a_deleted_node() -> anyhow::Result<()> {
    let server = Service::etcd();
    let etcd = connect(&server)?;
    let session = etcd.session().await?;
    let request = Request::for_ticket("a", "b:1");

    // A creation that arrives after the deletion.
    let path = etcd.new_node_path(&request);
    assert!(!etcd.delete(&path).await?);
    let queue = etcd.enqueue(session, &request, &path).await?;
    assert!(queue.nodes.is_empty());

    // A touch that arrives in time.
    let path = etcd.new_node_path(&request);
    assert_eq!(etcd.enqueue(session, &request, &path).await?.nodes.len(), 1);
    let watch = etcd.watch(&request, &WatchTarget::Node(path.clone())).await?;
    etcd.touch(&path).await?;
    with_timeout("the watch to fire", watch.changed).await?;

    // A touch that arrives after the deletion.
    assert!(etcd.delete(&path).await?);
    assert!(etcd.read_queue(session, &request).await?.nodes.is_empty());
    assert!(etcd.touch(&path).await.is_err());
    assert!(etcd.read_queue(session, &request).await?.nodes.is_empty());
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn rebind_from_an_outdated_read_changes_nothing() -> anyhow::Result<()> {
    let server = Service::etcd();
    let etcd = connect(&server)?;
    let (session, connection) = (etcd.session().await?, etcd.cluster.client().await?);
    let mut leases = etcd.lease.leases(session)?;
    let request = Request::for_ticket("a", "b:1");
    let new_lease = async || anyhow::Ok(connection.grant_lease(TOMBSTONE_TTL).await?.id);
    let mut rebind_to = async |lease, queue: &Queue| {
        leases.current = lease;
        rebind::rebind(&connection, &etcd.keys, &leases, &request, queue).await?;
        anyhow::Ok(etcd.fetch_queue(&request).await?.nodes[0].lease_id)
    };
    let (first, second) = (new_lease().await?, new_lease().await?);
    let path = etcd.new_node_path(&request);
    let queue = etcd.enqueue(session, &request, &path).await?;
    assert_eq!(rebind_to(first, &queue).await?, Some(first));

    // The node has moved since the read.
    assert_eq!(rebind_to(second, &queue).await?, Some(first));

    // A Go client has queued since the read.
    let queue = etcd.fetch_queue(&request).await?;
    let go_node = PutRequest {
        key: [&etcd.keys.queue("a").key[..], b"read/1700000000000000000"].concat(),
        lease: first,
        ..PutRequest::default()
    };
    connection.put(go_node).await?;
    assert_eq!(rebind_to(second, &queue).await?, Some(first));
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn late_keep_alive_does_not_extend_the_session() -> anyhow::Result<()> {
    let server = Service::etcd();
    let etcd = connect(&server)?;
    let connection = etcd.cluster.client().await?;
    // etcd rounds this up to 2 s, and so still acknowledges the keep-alive.
    let lease = SessionLease::new(Duration::from_secs(1));
    let first = lease.get(&connection).await?;
    sleep(Duration::from_millis(300)).await;
    server.signal("STOP");
    let (second, ()) = tokio::join!(lease.get(&connection), async {
        sleep(Duration::from_millis(800)).await;
        server.signal("CONT");
    });
    assert_ne!(second?.id, first.id);
    Ok(())
}

/// The leader answers a keep-alive on its own, even if the others may have elected a successor.
#[tokio::test]
#[ignore = "needs etcd"]
async fn keep_alive_without_a_quorum_does_not_extend_the_session() -> anyhow::Result<()> {
    let members = Service::etcd_cluster();
    let is_leader = |member: &&Service| {
        let status = std::process::Command::new("etcdctl")
            .arg(format!("--endpoints=127.0.0.1:{}", member.port()))
            .args(["endpoint", "status"])
            .output()
            .expect("etcdctl must be installed");
        String::from_utf8_lossy(&status.stdout).contains(", true, ")
    };
    let (leaders, followers): (Vec<_>, Vec<_>) = members.iter().partition(is_leader);
    let etcd = connect(leaders[0])?;
    let connection = etcd.cluster.client().await?;
    let lease = connection.grant_lease(Duration::from_secs(60)).await?.id;
    assert!(connection.keep_lease_alive(lease).await?.is_some());

    followers.iter().for_each(|member| member.signal("STOP"));
    assert!(connection.keep_lease_alive(lease).await.is_err());
    Ok(())
}
