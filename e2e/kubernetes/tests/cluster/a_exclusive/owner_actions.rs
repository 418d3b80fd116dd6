//! Random sequences of an owner's actions, under load. An action often starts while earlier ones are still in progress.
//!
//! - No acknowledged write is lost, except by a restore.
//! - Writes succeed while an evicted pod is down.
//! - The status does not stay healthy while writes fail.
//! - With a valid spec and an open window, the cluster converges.
//!
//! A seed determines the actions, but not their timing. `PLIANT_OWNER_SEEDS` lists the seeds to run.

use std::time::Duration;

use e2e::{Database, Ledger, Namespace, Testbed, wait_for};
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::backups::{ObjectStore, SECRET_KEY, credentials};
use crate::maintenance_windows::time;
use crate::users::{await_status, resource};

const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum Action {
    Scale,
    Switch,
    ChangeWindow,
    Hibernate,
    BackUp,
    Restore,
    ChangeSchema,
    Evict,
    ReplaceVolume,
    BreakSpec,
    Converge,
}

#[test]
fn random_owner_actions_keep_the_invariants() {
    use Action::*;

    let _exclusive = Testbed::exclusive();
    let seeds = std::env::var("PLIANT_OWNER_SEEDS").unwrap_or_else(|_| "1 2".into());
    for seed in seeds.split_whitespace() {
        let mut rng =
            Xoshiro256PlusPlus::seed_from_u64(seed.parse().expect("PLIANT_OWNER_SEEDS lists numbers"));
        let mut actions = [
            Scale,
            Switch,
            Switch,
            ChangeWindow,
            Hibernate,
            BackUp,
            Restore,
            ChangeSchema,
            Evict,
            ReplaceVolume,
            ReplaceVolume,
            BreakSpec,
            Converge,
        ];
        actions.shuffle(&mut rng);
        let store = ObjectStore::start(&format!("owner-{seed}-store"));
        let namespace = Namespace::new(&format!("owner-{seed}"));
        let mut owner = Owner::start(&namespace, store.location(), rng);
        for action in actions.into_iter().chain([Converge]) {
            println!("{:.0} seed {seed}: {action:?}", jiff::Timestamp::now());
            owner.take(action);
            if owner.rng.random() {
                owner.ledger().await_writes();
            }
        }
        owner.stop_writing();
    }
}

#[derive(Clone)]
struct Backup {
    id: Value,
    /// The ledger's length when the backup was requested.
    entries: u64,
}

struct Owner<'a> {
    cluster: Database<'a>,
    rng: Xoshiro256PlusPlus,
    ledger: Option<Ledger>,
    store: Value,
    nodes: u32,
    is_quorum: bool,
    is_broken: bool,
    /// The schema version.
    version: u32,
    backups: Vec<Backup>,
}

impl<'a> Owner<'a> {
    fn start(namespace: &'a Namespace, store: Value, mut rng: Xoshiro256PlusPlus) -> Self {
        namespace.apply(&credentials(SECRET_KEY)).ok();
        let mut owner = Self {
            cluster: Database {
                namespace,
                name: "db",
            },
            nodes: rng.random_range(3..=5),
            rng,
            ledger: None,
            store,
            is_quorum: true,
            is_broken: false,
            version: 1,
            backups: Vec::new(),
        };
        owner.create_cluster(&Value::Null, 0);
        owner
            .cluster
            .curl(&["-X", "PUT", "--json", r#"{"price1": 7}"#], "shop/products/tea")
            .ok();
        owner
    }

    fn take(&mut self, action: Action) {
        match action {
            Action::Scale => {
                self.nodes = 3 + (self.nodes + self.rng.random_range(1..=2)) % 3;
                self.change(&json!({"nodes": self.nodes}));
            }
            Action::Switch => {
                self.is_quorum = !self.is_quorum;
                self.change(&json!({"mode": self.mode()}));
            }
            Action::ChangeWindow => {
                let closes = time(&format!("{} seconds", self.rng.random_range(0..60)));
                self.change(&maintenance(&json!([{"from": closes, "to": time("2 hours")}])));
            }
            Action::Hibernate => {
                self.change(&json!({"hibernated": true}));
                await_status(self.cluster.namespace, "pliantcluster/db", "Ready", "Hibernated");
                self.change(&json!({"hibernated": false}));
                self.ledger().await_writes();
            }
            Action::BackUp => self.back_up(),
            Action::Restore => self.restore(),
            Action::ChangeSchema => {
                self.version += 1;
                self.declare_database();
                self.await_schema();
            }
            Action::Evict => self.evict(false),
            Action::ReplaceVolume => self.evict(true),
            Action::BreakSpec => {
                self.is_broken = true;
                let mut faults = [
                    json!({"resources": {"requests": {"cpu": "6400"}}}),
                    json!({"podTemplate": {"nodeSelector": {"pool": "missing"}}}),
                    json!({"podTemplate": {"env": [{"name": "PLIANT_MAX_CONNECTIONS", "value": "many"}]}}),
                ];
                faults.shuffle(&mut self.rng);
                self.change(&faults[0]);
            }
            Action::Converge => self.converge(),
        }
    }

    fn change(&self, spec: &Value) {
        println!("  {spec}");
        self.cluster.change(spec);
    }

    fn mode(&self) -> &'static str {
        if self.is_quorum { "Quorum" } else { "OneLeader" }
    }

    fn ledger(&self) -> &Ledger {
        self.ledger.as_ref().expect("a running ledger")
    }

    fn stop_writing(&mut self) {
        self.ledger().verify(&self.cluster);
        self.ledger.take().map(Ledger::finish);
    }

    fn create_cluster(&mut self, bootstrap: &Value, entries: u64) {
        let spec = json!({"nodes": self.nodes, "mode": self.mode(), "bootstrap": bootstrap});
        self.declare_database();
        Database::create(self.cluster.namespace, "db", &spec);
        self.await_schema();
        self.is_broken = false;
        self.ledger = Some(Ledger::start(&self.cluster, "shop", entries));
    }

    /// Each version renames the products' price.
    fn declare_database(&self) {
        let [old, new] = [self.version - 1, self.version].map(|version| format!("price{version}"));
        let mut schema = json!({"version": self.version, "collections": {
            "entries": {}, "products": {"fields": {&new: {"type": "integer"}}},
        }});
        if self.version > 1 {
            schema["migration"] =
                json!({"confirmed": true, "steps": {"products": [{"rename": old, "to": new}]}});
        }
        let spec = json!({"cluster": "db", "shards": 4, "schema": schema});
        self.cluster
            .namespace
            .apply(&resource("PliantDatabase", "shop", &spec))
            .ok();
    }

    fn await_schema(&self) {
        await_status(
            self.cluster.namespace,
            "pliantdatabase/shop",
            "SchemaReady",
            "Applied",
        );
    }

    fn back_up(&mut self) {
        let (name, entries) = (format!("backup-{}", self.backups.len()), self.ledger().count());
        let (namespace, spec) = (
            self.cluster.namespace,
            json!({"cluster": "db", "destination": self.store}),
        );
        namespace.apply(&resource("PliantBackup", &name, &spec)).ok();
        let status = || namespace.get("pliantbackup", &name)["status"].take();
        let mut status = wait_for("the backup", TIMEOUT, status, |status| {
            status["phase"] == "Completed" || status["phase"] == "Failed"
        });
        assert_eq!(status["phase"], "Completed", "{status}");
        self.backups.push(Backup {
            id: status["id"].take(),
            entries,
        });
    }

    /// The PliantDatabase stays, so a schema change since the backup runs again.
    fn restore(&mut self) {
        if self.backups.is_empty() {
            self.back_up();
        }
        self.stop_writing();
        let (namespace, backup) = (self.cluster.namespace, self.backups[0].clone());
        namespace
            .kubectl(&[
                "delete",
                "pliantcluster",
                "db",
                "--cascade=foreground",
                "--timeout=5m",
            ])
            .ok();
        namespace
            .kubectl(&["delete", "pvc", "--all", "--timeout=5m"])
            .ok();
        self.create_cluster(
            &json!({"backup": {"source": self.store, "id": backup.id}}),
            backup.entries,
        );
        self.ledger().verify(&self.cluster);
    }

    fn evict(&mut self, replaces_volume: bool) {
        let (namespace, pod) = (
            self.cluster.namespace,
            format!("db-{}", self.rng.random_range(0..self.nodes)),
        );
        // A rollout that has stopped keeps one pod down, and so prevents evictions.
        let early = self
            .is_broken
            .then(|| namespace.evict(&pod, Duration::from_secs(10)))
            .flatten();
        let evicted = early.unwrap_or_else(|| {
            self.repair_spec();
            namespace
                .evict(&pod, TIMEOUT)
                .expect("the eviction is allowed eventually")
        });
        println!("  evicted {pod}");
        self.ledger().await_writes();
        if replaces_volume {
            evicted.replace_volume();
        }
    }

    fn repair_spec(&mut self) {
        if std::mem::take(&mut self.is_broken) {
            self.change(&json!({"resources": {"requests": {"cpu": "100m"}}, "podTemplate": null}));
        }
    }

    fn converge(&mut self) {
        self.repair_spec();
        self.change(&maintenance(&json!([])));
        let state = || {
            let cluster = self.cluster.namespace.get("pliantcluster", "db");
            let status = &cluster["status"];
            json!({
                "isCurrent": status["observedGeneration"] == cluster["metadata"]["generation"],
                "reasons": ([0, 1, 2, 3].map(|index| &status["conditions"][index]["reason"])),
                "members": status["members"].as_array().map(Vec::len),
                "pods": status["nodes"],
                "forced": status["mode"]["forced"],
                "rebalance": status["rebalance"]["state"],
                "evictions": self.cluster.namespace.get("pdb", "db")["status"]["disruptionsAllowed"],
            })
        };
        let expected = json!({
            "isCurrent": true, "reasons": ["NodesReady", "UpToDate", "AsExpected", "AsWanted"], "members": self.nodes,
            "pods": self.nodes, "forced": 0, "rebalance": self.is_quorum.then_some("Balanced"), "evictions": 1,
        });
        wait_for("convergence", TIMEOUT, state, |state| *state == expected);
        await_status(self.cluster.namespace, "pliantdatabase/shop", "Ready", "Applied");
        let product = || self.cluster.curl(&[], "shop/products/tea").stdout;
        wait_for("the migrated product", TIMEOUT, product, |product| {
            serde_json::from_str::<Value>(product)
                .is_ok_and(|product| product[format!("price{}", self.version)] == 7)
        });
        self.ledger().await_writes();
        self.ledger().verify(&self.cluster);
    }
}

/// A window that is always open, apart from the exclusions.
fn maintenance(exclusions: &Value) -> Value {
    let window = json!({"name": "always", "start": "0 0 * * *", "duration": "24h", "allow": ["Rebalance", "Upgrade", "ModeSwitch"]});
    json!({"maintenance": {"windows": [window], "exclusions": exclusions, "apply": {"modeSwitch": "InWindow", "upgrade": "InWindow"}}})
}
