//! Writes seeded keys of every type to a demo, and compares them with the model of acknowledged
//! writes in `flotilla_chaos::model`.

use super::{Demo, Load, Rounds, ensure, eventually};
use flotilla_chaos::model::cut_off::{self, Skipped};
use flotilla_chaos::model::{Comparison, Mode, Port, Workload};
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const KEYS: usize = 200;
const STOP_CHECK: Duration = Duration::from_millis(50);

/// The model of one namespace in all clusters of a demo.
pub struct Model<'a> {
    demo: &'a Demo,
    regions: Vec<String>,
    workload: Workload,
    runtime: Runtime,
}

impl<'a> Model<'a> {
    /// Creates keys in the first cluster, which must accept writes, and waits until all have them.
    pub fn new(demo: &'a Demo, namespace: &str, mode: Mode, seed: u64) -> Model<'a> {
        let state = demo.read_state();
        let clusters = state["clusters"].as_array().expect("clusters");
        let regions =
            Vec::from_iter(clusters.iter().map(|it| it["name"].as_str().expect("a name")));
        let model = Model {
            demo,
            workload: Workload::new(seed, namespace, &format!("model:{seed}"), &regions, mode),
            regions: regions.iter().map(|it| (*it).to_owned()).collect(),
            runtime: Builder::new_current_thread().enable_all().build().expect("a runtime"),
        };
        let address = model.address(regions[0]);
        model.runtime.block_on(model.workload.create_keys(regions[0], &address, KEYS)).unwrap();
        model.workload.end_phase();
        for region in regions {
            eventually(&format!("{region} has the model's keys"), || {
                let address = model.address(region);
                let missing = model.runtime.block_on(model.workload.survey(region, &address));
                ensure(matches!(missing, Ok(0)), missing)
            });
        }
        model
    }

    fn address(&self, region: &str) -> String {
        self.demo.address(region, 0, "resp")
    }

    /// One phase of so many writes, which the region must acknowledge.
    pub fn write(&self, region: &str, writes: usize) {
        let address = self.address(region);
        self.runtime.block_on(self.workload.change_keys(region, &address, writes)).unwrap();
        self.workload.end_phase();
    }

    /// Keeps writing to the plain and the forwarding port of every region while `steps` runs.
    pub fn write_during(&self, steps: impl FnOnce()) {
        let workload = &self.workload;
        let ports = self.regions.iter().map(|region| {
            (region.as_str(), self.address(region), self.demo.address(region, 0, "forwarding"))
        });
        let write = |(region, plain, forwarding): (&str, String, String), rounds: Rounds| {
            let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let stopped = async {
                    for _ in rounds {
                        tokio::time::sleep(STOP_CHECK).await;
                    }
                };
                tokio::select! {
                    () = stopped => {}
                    () = workload.keep_writing(region, Port::Plain, || Some(plain.clone())) => {}
                    () = workload.keep_writing(region, Port::Forwarding, || Some(forwarding.clone())) => {}
                    () = workload.keep_surveying(region, || Some(plain.clone())) => {}
                }
            });
        };
        Load::during(ports, write, steps);
        workload.end_phase();
    }

    /// Applies the cut-off files, and checks every key in every cluster.
    pub fn check(&self, files: &[PathBuf]) -> Comparison {
        let mut skipped = Skipped::default();
        for file in cut_off::gather(files, &self.demo.file("to-apply")).unwrap() {
            let words = ["cut-off", "apply", file.to_str().unwrap(), "--json"];
            let mut output = self.demo.tool(&words);
            if let Some(option) = cut_off::advised_option(&output) {
                output = self.demo.tool(&[&words[..], &[option]].concat());
            }
            println!("{}", skipped.add(&output).unwrap());
        }
        self.demo.verify_equal();
        let addresses = Vec::from_iter(self.regions.iter().map(|it| self.address(it)));
        let skipped = skipped.of(self.workload.namespace());
        let result = self.runtime.block_on(self.workload.compare(&addresses, &skipped)).unwrap();
        println!("{result}");
        let wrong = Vec::from_iter(result.violations.iter().map(ToString::to_string));
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        result
    }
}
