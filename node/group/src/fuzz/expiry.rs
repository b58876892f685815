//! Fuzz targets for the horizon of locally expiring strings, and the arguments of a bulk delete.

use flotilla_base::fuzz::Target;
use flotilla_model::local_expiry::{Horizon, index_after, index_row};
use flotilla_topology::slot::Slot;

pub(super) fn targets() -> Vec<Target> {
    let horizons = [index_after(1 << 40), index_row(7, Slot(300), b"key")];
    let horizons = horizons.map(|next| Horizon { next }).into();
    let horizon =
        Target::new("expiry-horizon", horizons, |it| Horizon::decode(it), Horizon::encode);
    vec![horizon, flotilla_eval::clean_fuzz_target()]
}
