//! Measures store throughput: `cargo run --release -p store --example throughput [-- DIRECTORY]`.
//!
//! Without a directory it discards writes, which excludes the cost of syncs.

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use clock::disk::{Disk, DiskFile, SystemDisk};
use storage_api::conformance::draft;
use storage_api::{Change, Expect, Key, ListRequest, ObjectSource, Resource, Revision, WatchRequest, Write};
use store::{Mode, Options, Store};

const CLIENTS: usize = 32;
const OBJECTS: usize = 100_000;

/// A disk that discards all writes.
#[derive(Debug, Clone, Default)]
struct NullDisk(Arc<Mutex<Vec<String>>>);

#[derive(Debug)]
struct NullFile;

impl Disk for NullDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().expect("the lock is not poisoned").clone())
    }
    fn read(&self, _: &str) -> io::Result<Vec<u8>> {
        Ok(Vec::new())
    }
    fn create(&self, _: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(NullFile))
    }
    fn open(&self, _: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(NullFile))
    }
    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }
    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }
}

impl DiskFile for NullFile {
    fn write_at(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn reserve(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn truncate(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn print_rate(label: &str, count: usize, elapsed: Duration) {
    let per_operation = elapsed / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
    let rate = count as f64 / elapsed.as_secs_f64();
    println!("{label:<44} {count:>8} in {elapsed:>10.2?}  {per_operation:>10.2?} each  {rate:>12.0} /s");
}

fn pods() -> Resource {
    Resource::new("", "pods")
}

fn put_request(resource: &Resource, index: usize, expect: Expect, content: &str) -> Write {
    let name = format!("object-{index:06}");
    Write {
        key: Key::new(resource, "default", &name),
        expect,
        change: Change::Put(draft(&name, "l", content)),
    }
}

/// Writes `count` objects from many tasks.
async fn write_objects(store: &Arc<Store>, resource: &str, count: usize, expect: Expect) -> Duration {
    let content = "x".repeat(1_024);
    let start = Instant::now();
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (store, content, resource) = (store.clone(), content.clone(), Resource::from(resource));
        clients.spawn(async move {
            for index in (client..count).step_by(CLIENTS) {
                store
                    .write(put_request(&resource, index, expect, &content))
                    .await
                    .expect("the write succeeds");
            }
        });
    }
    clients.join_all().await;
    start.elapsed()
}

async fn measure_reads(store: &Arc<Store>) {
    let resource = pods();
    let keys: Vec<Key> = (0..OBJECTS)
        .map(|index| {
            Key::new(
                &resource,
                "default",
                &format!("object-{:06}", (index * 7_919) % OBJECTS),
            )
        })
        .collect();
    let start = Instant::now();
    for key in &keys {
        let object = store.get(key).await.expect("the store is open");
        assert!(object.is_some());
    }
    print_rate("get", keys.len(), start.elapsed());
    for limit in [500, 4_000, 0] {
        let request = ListRequest {
            resource: &resource,
            namespace: None,
            filter: &|_| true,
            at: None,
            after: None,
            limit,
        };
        let start = Instant::now();
        let rounds = 20;
        let mut objects = 0;
        for _ in 0..rounds {
            objects = store
                .list(&request)
                .await
                .expect("the store is open")
                .objects
                .len();
        }
        print_rate(
            &format!("list of {objects} among {OBJECTS}"),
            rounds,
            start.elapsed(),
        );
    }
}

async fn measure_watchers(store: &Arc<Store>, count: usize) {
    let resource = Resource::from("nodes");
    let after = store.revision();
    let mut watchers = tokio::task::JoinSet::new();
    for _ in 0..count {
        let request = WatchRequest {
            resource: &resource,
            namespace: None,
            after,
        };
        let mut watch = store
            .watch(&request)
            .await
            .expect("a watch can start at the current revision");
        watchers.spawn(async move {
            let mut received = 0;
            while received < 1_000 {
                received += watch.next().await.expect("the watch does not expire").len();
            }
        });
    }
    let start = Instant::now();
    write_objects(store, "nodes", 1_000, Expect::Absent).await;
    let write_time = start.elapsed();
    watchers.join_all().await;
    print_rate(&format!("creates with {count} watchers"), 1_000, write_time);
    print_rate("events delivered to watchers", 1_000 * count, start.elapsed());
}

async fn open_and_measure_writes(disk: Arc<dyn Disk>, objects: usize) -> Arc<Store> {
    let store = Store::open(disk, Options::default(), Mode::Thread).expect("the store opens");
    if store.revision() > Revision(1) {
        println!("opened at revision {}", store.revision());
        return store;
    }
    let elapsed = write_objects(&store, "pods", objects, Expect::Absent).await;
    print_rate("creates of 1 KiB by 32 clients", objects, elapsed);
    let elapsed = write_objects(&store, "pods", objects, Expect::Present).await;
    print_rate("updates of 1 KiB by 32 clients", objects, elapsed);
    println!("{:?}", store.stats());
    store
}

#[tokio::main]
async fn main() {
    match std::env::args_os().nth(1) {
        None => {
            let store = open_and_measure_writes(Arc::new(NullDisk::default()), OBJECTS).await;
            measure_reads(&store).await;
            measure_watchers(&store, 1_000).await;
        }
        Some(directory) => {
            let directory = PathBuf::from(directory);
            let disk = Arc::new(SystemDisk::open(&directory).expect("the directory is not locked"));
            let store = open_and_measure_writes(disk, 20_000).await;
            store.close().await;
            drop(store);
            let start = Instant::now();
            let disk = Arc::new(SystemDisk::open(&directory).expect("the directory is not locked"));
            let store = Store::open(disk, Options::default(), Mode::Thread).expect("the store opens");
            let stats = store.stats();
            println!(
                "recovery of {} objects and {} events in {:.2?}",
                stats.objects,
                stats.events,
                start.elapsed()
            );
        }
    }
}
