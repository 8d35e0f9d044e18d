//! Runs the code of the recipes, in the manual and in the API reference, and of the guides to fair
//! queues and scheduled jobs. Each module starts with copies of their functions.

use anyhow::Result;
use futures_util::future::try_join_all;
use lockwright::Client;

mod caches;
mod effects;
mod jobs;
mod loops;
mod rate;
mod services;
mod slow_fleet;
mod stopping;
mod triggers;

/// Abbreviates the manual's bounds.
trait Job: Future<Output = Result<()>> + Send + 'static {}
impl<F: Future<Output = Result<()>> + Send + 'static> Job for F {}

async fn hosts() -> Result<Vec<Client>> {
    let url = format!("memory://{}", fastrand::u64(..));
    Ok(try_join_all((0..3).map(|_| Client::connect(&url).into_future())).await?)
}

#[test]
fn manual_has_the_same_code() {
    let squeeze = |text: &str| {
        let words = text.split_whitespace().filter(|word| *word != "///");
        words.collect::<String>().replace(",)", ")")
    };
    let manual = squeeze(concat!(
        include_str!("../../docs/recipes.md"),
        include_str!("../../docs/fair-queues.md"),
        include_str!("../../docs/locks.md"),
        include_str!("../../docs/scheduled-jobs.md"),
        include_str!("../../docs/web-services.md"),
        include_str!("../../examples/invoice_runner.rs"),
        include_str!("../../examples/scheduler.rs"),
        include_str!("../../examples/shutdown.rs"),
        include_str!("../../src/locks/cache/cached.rs"),
        include_str!("../../src/locks/cache/keyed.rs"),
        include_str!("../../src/locks/fail_fast.rs"),
        include_str!("../../src/locks/permits.rs"),
        include_str!("../../src/locks/slot/time.rs")
    ));
    for (source, count) in [
        (include_str!("../docs/fair_queues/pool.rs"), 1),
        (include_str!("caches.rs"), 2),
        (include_str!("effects/manual.rs"), 14),
        (include_str!("effects/runner.rs"), 3),
        (include_str!("jobs.rs"), 8),
        (include_str!("loops.rs"), 2),
        (include_str!("rate.rs"), 1),
        (include_str!("services.rs"), 3),
        (include_str!("stopping.rs"), 2),
        (include_str!("triggers.rs"), 1),
    ] {
        let (copies, _) = source.split_once("// End of the copies.").expect("the marker");
        let recipes: Vec<_> = copies.split("\n\n").filter(|item| item.contains("fn ")).collect();
        assert_eq!(recipes.len(), count);
        for recipe in recipes {
            let recipe = recipe.replace("pub ", "").replace(
                "impl Job",
                "impl Future<Output = Result<()>> + Send + 'static",
            );
            assert!(
                manual.contains(&squeeze(&recipe)),
                "the manual lacks {recipe}"
            );
        }
    }
}
