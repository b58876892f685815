//! The regions, namespaces and kind of home of a mixed drill, and the incidents that they allow.

use crate::scenario::drill::incidents::{DrillSelection, INCIDENTS, Incident};
use crate::scenario::drill::names::{HOMELESS, JOBS, Name, REGIONS};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Homeless,
    Manual,
    Automatic,
    /// Automatic with `--wait-regions 1`, as are the next two.
    Waiting,
    Strict,
    AloneAfter,
}

/// A mode that is listed twice is twice as likely.
const MODES: [Mode; 10] = {
    use Mode::{AloneAfter, Automatic, Homeless, Manual, Strict, Waiting};
    [Homeless, Homeless, Manual, Manual, Manual, Automatic, Waiting, Waiting, Strict, AloneAfter]
};
/// The same for the namespaces of a mode with a home.
const NAMESPACES: [&[Name]; 5] =
    [&["default"], &["default"], &["default"], &["default", JOBS], &["default", HOMELESS]];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Setup {
    pub mode: Mode,
    pub regions: &'static [Name],
    pub namespaces: &'static [Name],
}

impl Setup {
    /// The setups that suit a selection, each as often as it should be drawn.
    pub fn all(selection: Option<DrillSelection>) -> Vec<Setup> {
        let mut all = Vec::new();
        for (mode, namespaces) in MODES.into_iter().flat_map(|it| NAMESPACES.map(|its| (it, its))) {
            let namespaces = if mode == Mode::Homeless { &[HOMELESS] } else { namespaces };
            all.extend([2, 3].map(|count| Setup { mode, regions: &REGIONS[..count], namespaces }));
        }
        all.retain(|setup| match selection {
            None | Some(DrillSelection::Splits) => true,
            Some(DrillSelection::Procedures) => setup.mode == Mode::Manual,
            Some(DrillSelection::Tools) => setup.allows(Incident::Tool),
            Some(_) => setup.automatic().is_some(),
        });
        all
    }

    /// The incidents of a selection that can happen here, with their weights.
    pub fn incidents(self, selection: Option<DrillSelection>) -> Vec<(Incident, u32)> {
        let is_selected = |incident| selection.is_none_or(|it| it.includes(incident));
        INCIDENTS.into_iter().filter(|(it, _)| is_selected(*it) && self.allows(*it)).collect()
    }

    fn allows(self, incident: Incident) -> bool {
        use Incident as I;
        match incident {
            I::Switchover | I::EarlyFailover | I::Interrupt | I::Repeat | I::TwoOperators => {
                self.has_home()
            }
            I::NodeRepair | I::ForcedRecovery => self.has_home(),
            I::Failover => self.mode == Mode::Manual,
            I::Recreate => self.mode == Mode::Manual && self.namespaces.contains(&JOBS),
            I::UnwritableWitness => self.has_witness(),
            I::ApprovedStops => self.automatic() == Some(true),
            I::Tool => self.is_plain_pair() && matches!(self.mode, Mode::Automatic | Mode::Waiting),
            _ => true,
        }
    }

    pub fn has_home(self) -> bool {
        self.mode != Mode::Homeless
    }

    /// If the homes are automatic: whether they have `--wait-regions 1`.
    pub fn automatic(self) -> Option<bool> {
        (self.mode >= Mode::Automatic).then_some(self.mode >= Mode::Waiting)
    }

    pub fn has_witness(self) -> bool {
        self.automatic().is_some() && self.regions.len() < 3
    }

    /// Whether it has two regions and one namespace, as the cases of tools and repairs assume.
    pub fn is_plain_pair(self) -> bool {
        self.regions.len() == 2 && self.namespaces.len() == 1
    }

    /// The command that completes the policy of `default`.
    pub fn policy(self) -> Option<String> {
        let option = match self.mode {
            Mode::Strict => "--strict",
            Mode::AloneAfter => "--alone-after 3s",
            _ => return None,
        };
        Some(format!("namespace home default east --auto {option}"))
    }
}
