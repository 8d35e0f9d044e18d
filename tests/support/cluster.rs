//! A Redis Cluster of real servers, with helpers for replication and slot migration.

use super::resp::Reply;
use super::server::Server;
use super::time::eventually;

const SLOTS: usize = 16384;

pub struct Cluster {
    pub nodes: Vec<Server>,
}

impl Cluster {
    /// Starts `primaries` nodes that share the slots evenly, and `spares` nodes without slots.
    pub async fn start(primaries: usize, spares: usize) -> Self {
        let settings =
            "--cluster-enabled yes --cluster-require-full-coverage no --repl-diskless-sync-delay 0";
        let settings: Vec<_> = settings.split(' ').collect();
        let nodes = (0..primaries + spares).map(|_| Server::start_with(&settings)).collect();
        let cluster = Self { nodes };
        for node in 0..cluster.nodes.len() {
            cluster.ok(node, &format!("CLUSTER SET-CONFIG-EPOCH {}", node + 1));
            if node < primaries {
                let slots = SLOTS * node / primaries..SLOTS * (node + 1) / primaries;
                let slots = slots.map(|slot| slot.to_string()).collect::<Vec<_>>();
                cluster.ok(node, &format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
            }
        }
        for (node, server) in cluster.nodes.iter().enumerate() {
            (0..node).for_each(|other| {
                cluster.ok(other, &format!("CLUSTER MEET 127.0.0.1 {}", server.port()));
            });
        }
        let known_nodes = format!("cluster_known_nodes:{}\r", cluster.nodes.len());
        let has_converged = |node| {
            let info = cluster.ok(node, "CLUSTER INFO").text();
            ["cluster_state:ok", "cluster_slots_ok:16384", &known_nodes]
                .iter()
                .all(|line| info.contains(line))
        };
        eventually("cluster convergence", || {
            (0..cluster.nodes.len()).all(has_converged)
        })
        .await;
        cluster
    }

    /// Turns a spare node into a replica and waits for its replication link.
    pub async fn replicate(&self, primary: usize, replica: usize) {
        self.ok(replica, &format!("CLUSTER REPLICATE {}", self.id(primary)));
        let is_linked =
            || self.ok(replica, "INFO replication").text().contains("master_link_status:up");
        eventually("the replication link", is_linked).await;
    }

    /// Marks a slot as migrating, without moving any keys.
    pub fn open_slot(&self, slot: usize, from: usize, to: usize) {
        self.ok(
            to,
            &format!("CLUSTER SETSLOT {slot} IMPORTING {}", self.id(from)),
        );
        self.ok(
            from,
            &format!("CLUSTER SETSLOT {slot} MIGRATING {}", self.id(to)),
        );
    }

    /// Migrates a slot and its keys online, as `redis-cli --cluster reshard` does.
    pub fn move_slot(&self, slot: usize, from: usize, to: usize) {
        self.open_slot(slot, from, to);
        loop {
            let keys = self.ok(from, &format!("CLUSTER GETKEYSINSLOT {slot} 10")).strings();
            if keys.is_empty() {
                break;
            }
            let port = self.nodes[to].port();
            let migrate = format!("MIGRATE 127.0.0.1 {port}  0 5000 REPLACE KEYS");
            // A key can contain spaces.
            let keys = keys.iter().map(String::as_str);
            let command: Vec<_> = migrate.split(' ').chain(keys).collect();
            self.nodes[from].connection().ok(&command);
        }
        let assign_slot = format!("CLUSTER SETSLOT {slot} NODE {}", self.id(to));
        self.ok(to, &assign_slot);
        // The source rejects this if it lost its last slot and became a replica. The remaining
        // nodes learn the new owner through gossip.
        self.nodes[from].connection().call(&assign_slot.split(' ').collect::<Vec<_>>());
    }

    /// Migrates a slot atomically on Valkey 9 and later, and key by key on other servers.
    pub async fn move_slot_at_once(&self, slot: usize, from: usize, to: usize) {
        let command = format!(
            "CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}",
            self.id(to)
        );
        match self.nodes[from].connection().call(&command.split(' ').collect::<Vec<_>>()) {
            Reply::Error(error) if error.to_lowercase().contains("unknown subcommand") => {
                println!("this server has no atomic slot migration");
                self.move_slot(slot, from, to);
            }
            Reply::Error(error) => panic!("{command}: {error}"),
            _ => {}
        }
        self.wait_for_owner(slot, to).await;
    }

    /// Waits until every node routes `slot` to `owner`.
    pub async fn wait_for_owner(&self, slot: usize, owner: usize) {
        let port = i64::from(self.nodes[owner].port());
        let has_slot = |range: &Reply| {
            matches!(range.items(), [first, last, primary, ..]
                if (first.int()..=last.int()).contains(&(slot as i64))
                    && primary.items()[1].int() == port)
        };
        let agrees = |node| self.ok(node, "CLUSTER SLOTS").items().iter().any(has_slot);
        eventually("agreement on the slot", || {
            (0..self.nodes.len()).all(agrees)
        })
        .await;
    }

    fn id(&self, node: usize) -> String {
        self.ok(node, "CLUSTER MYID").text()
    }

    /// Runs `CONFIG SET` on every node.
    pub fn set(&self, setting: &str) {
        (0..self.nodes.len())
            .for_each(|node| drop(self.ok(node, &format!("CONFIG SET {setting}"))));
    }

    /// Runs a space-separated command on one node. Panics on an error reply.
    pub fn ok(&self, node: usize, line: &str) -> Reply {
        self.nodes[node].connection().ok(&line.split(' ').collect::<Vec<_>>())
    }

    pub fn slot_of(&self, key: &str) -> usize {
        self.ok(0, &format!("CLUSTER KEYSLOT {key}")).int() as usize
    }

    /// Returns whether the servers have `SPUBLISH`, which Redis 6 lacks.
    pub fn has_shard_channels(&self) -> bool {
        let reply = self.nodes[0].connection().call(&["PUBSUB", "SHARDNUMSUB"]);
        !matches!(reply, Reply::Error(_))
    }

    pub fn redisson_url(&self) -> String {
        self.url().replace("redis-", "redisson-")
    }

    pub fn url(&self) -> String {
        self.nodes[0].url().replace("redis://", "redis-cluster://")
    }
}
