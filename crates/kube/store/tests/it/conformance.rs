//! Runs the `ObjectSource` conformance suite against the store.

use std::sync::Arc;

use clock::disk::SimDisk;
use storage_api::ObjectSource;
use storage_api::conformance::{self, Setup};
use store::{Mode, Options, Store};

fn open(mode: Mode) -> impl Fn(Setup) -> std::future::Ready<Arc<dyn ObjectSource>> {
    move |setup| {
        let options = Options {
            history_events: setup.history_events,
            ..Options::default()
        };
        let store = Store::open(Arc::new(SimDisk::new(1)), options, mode).unwrap();
        std::future::ready(store)
    }
}

#[tokio::test]
async fn conforms_in_thread_mode() {
    conformance::check(open(Mode::Thread)).await;
}

#[tokio::test]
async fn conforms_in_inline_mode() {
    conformance::check(open(Mode::Inline)).await;
}
