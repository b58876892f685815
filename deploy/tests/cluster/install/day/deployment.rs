//! A deployment that starts as one region and gains a second.
//!
//! A demo cannot add a region, so it only supplies the certificates, configurations and network of
//! both. Its data is deleted, and east starts again with a topology file that names no peer.

use crate::harness::{Demo, words};
use flotilla_chaos::disk::SmallDisk;
use std::fs;

pub const REGIONS: [&str; 2] = ["east", "west"];
/// The nodes of each region.
pub const NODES: usize = 3;
/// The node whose disk can be filled.
pub const SMALL_NODE: &str = "east-n1";

pub struct Deployment {
    pub demo: Demo,
    /// East's topology file with west and the witness.
    full_topology: String,
}

impl Deployment {
    /// Starts east alone, with the unsynced databases 0 to 5, and with [`SMALL_NODE`] on `disk`.
    pub fn start_east(disk: &SmallDisk) -> Deployment {
        let options = format!("--witness --nodes {NODES} --rtt 20ms");
        let demo = Demo::start_with_sentinel(&words(&options));
        for datacenter in ["east", "west", "witness"] {
            demo.ctl(&["kill", datacenter]);
        }
        let (data, on_disk) = (demo.file("demo/data"), disk.path().join("data"));
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        fs::create_dir(&on_disk).unwrap();
        std::os::unix::fs::symlink(on_disk, data.join(SMALL_NODE)).unwrap();

        for region in REGIONS {
            let file = demo.config(&format!("{region}-pd"));
            let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
            let bootstrap = config["bootstrap"].as_table_mut().unwrap();
            bootstrap.insert("databases".into(), toml::Value::Integer(6));
            fs::write(file, config.to_string()).unwrap();
        }
        let file = demo.config("east-topology");
        let full_topology = fs::read_to_string(&file).unwrap();
        fs::write(file, first_region_of(&full_topology)).unwrap();
        demo.ctl(&["restart", "east"]);
        let status = demo.does(&words("status --wait --cluster east"));
        assert!(status.contains("not synced"), "{status}");
        Deployment { demo, full_topology }
    }

    /// Adds west and the witness, with the steps of `add-region.yml`.
    pub fn add_west(&self) {
        let demo = &self.demo;
        fs::write(demo.config("east-topology"), &self.full_topology).unwrap();
        let pd = demo.file("demo/data/west-pd");
        fs::create_dir(&pd).unwrap();
        fs::write(pd.join("from-peers"), "").unwrap();
        for line in ["kill east-pd", "restart east-pd", "restart west"] {
            demo.ctl(&words(line));
        }
        demo.does(&words("namespace sync default 1 2 3 4 5 --cluster east"));
        demo.ctl(&["restart", "witness"]);
        demo.wait_healthy();
    }
}

fn first_region_of(topology: &str) -> String {
    let all: toml::Table = topology.parse().unwrap();
    let first = |key: &str| (key.to_owned(), toml::Value::Array(vec![all[key][0].clone()]));
    toml::Table::from_iter([first("datacenter"), first("cluster")]).to_string()
}
