use super::*;

/// Histories of an ordinary run; `FLOTILLA_SIMULATE_SEEDS=100000` hunts.
const SEEDS: u64 = 2000;

fn seeds() -> u64 {
    let seeds = std::env::var("FLOTILLA_SIMULATE_SEEDS").ok();
    seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(SEEDS)
}

#[test]
fn whatever_happens_clusters_converge_and_clean_up() {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let first_broken = |first: usize| {
        (first as u64..=seeds()).step_by(threads).find(|seed| run(*seed, None).is_err())
    };
    let broken = std::thread::scope(|scope| {
        let shares: Vec<_> =
            (1..=threads).map(|first| scope.spawn(move || first_broken(first))).collect();
        shares.into_iter().filter_map(|share| share.join().unwrap()).min()
    });
    if let Some(seed) = broken {
        let (trace, end) = trace(seed, None);
        panic!("seed {seed}:\n{}\n{:?}", trace.join("\n"), end);
    }
}
