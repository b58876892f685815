//! The outcomes of one client's writes, and the lists that they permit.

/// What became of a write that appends its own number to a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The reply gave the element this index.
    Acknowledged(usize),
    Refused,
    Unknown,
}

impl WriteOutcome {
    pub fn of_error(error: &str) -> WriteOutcome {
        let is_unknown = error.starts_with("UNKNOWN ") || error.starts_with("outcome unknown: ");
        if is_unknown { WriteOutcome::Unknown } else { WriteOutcome::Refused }
    }
}

/// Checks a list against the outcomes of the writes 0, 1, 2 and so on.
pub fn check(outcomes: &[WriteOutcome], list: &[usize]) -> Result<(), String> {
    let mut places: Vec<Vec<usize>> = vec![Vec::new(); outcomes.len()];
    for (index, number) in list.iter().enumerate() {
        places.get_mut(*number).ok_or_else(|| format!("{number} was never sent"))?.push(index);
    }
    for (number, (outcome, found)) in outcomes.iter().zip(places).enumerate() {
        let is_right = match outcome {
            WriteOutcome::Acknowledged(index) => found == [*index],
            WriteOutcome::Refused => found.is_empty(),
            WriteOutcome::Unknown => found.len() <= 1,
        };
        if !is_right {
            return Err(format!("write {number} was {outcome:?}, but is at {found:?}"));
        }
    }
    Ok(())
}

#[test]
fn lost_repeated_moved_refused_and_invented_writes_are_found() {
    let outcomes = [WriteOutcome::Acknowledged(0), WriteOutcome::Refused, WriteOutcome::Unknown];
    assert_eq!(check(&outcomes, &[0]), Ok(()));
    assert_eq!(check(&outcomes, &[0, 2]), Ok(()));
    let wrong: [&[usize]; 6] = [&[], &[0, 0], &[0, 2, 2], &[2, 0], &[0, 1], &[0, 3]];
    for list in wrong {
        assert!(check(&outcomes, list).is_err(), "{list:?}");
    }
}
