use super::*;

/// One byte, below 128.
fn digit() -> Target {
    let decode = |bytes: &Bytes| match bytes[..] {
        [digit] if digit < 128 => Ok(digit),
        _ => Err(DecodeError { expected: "a digit", offset: 0 }),
    };
    Target::new("digit", vec![7], decode, |digit: &u8| Bytes::copy_from_slice(&[*digit]))
}

/// Fuzzes a faulty codec, checks that the finding is reproducible, and returns it.
fn found_in(decode: fn(&Bytes) -> Result<u8, DecodeError>, encode: fn(&u8) -> Bytes) -> Finding {
    let fuzzer = Fuzzer::new(vec![digit(), Target::new("wrong", vec![7], decode, encode)]).unwrap();
    let finding = fuzzer.run(1, 0..100_000).unwrap_err();
    let (seed, iteration) = finding.at.unwrap();
    let again = fuzzer.run(seed, iteration..iteration + 1).unwrap_err();
    // A fault may name a measured time, which varies.
    let kind = |finding: &Finding| finding.fault.replace(|it: char| it.is_ascii_digit(), "");
    assert_eq!((again.at, &again.input), (finding.at, &finding.input));
    assert_eq!(kind(&again), kind(&finding), "one iteration shows it again");
    let replayed = fuzzer.replay("wrong", finding.input.clone()).unwrap().unwrap_err();
    assert_eq!(kind(&replayed), kind(&finding), "its bytes alone too");
    assert_eq!(finding.target, "wrong");
    finding
}

fn one(digit: &u8) -> Bytes {
    Bytes::copy_from_slice(&[*digit])
}

#[test]
fn a_panic_a_lost_value_and_a_refused_value_are_found() {
    let panic = found_in(
        |bytes| {
            assert!(bytes.len() < 3, "too long");
            Ok(bytes.first().copied().unwrap_or(0))
        },
        one,
    );
    assert!(panic.fault.contains("too long"), "{panic}");
    let lost =
        found_in(|bytes| Ok(bytes.first().copied().unwrap_or(0)), |digit| one(&(digit & 15)));
    assert!(lost.fault.contains("value changes"), "{lost}");
    let refused = found_in(
        |bytes| match bytes[..] {
            [first, ..] => Ok(first),
            [] => Err(DecodeError { expected: "a byte", offset: 0 }),
        },
        |digit| if *digit > 99 { Bytes::new() } else { one(digit) },
    );
    assert!(refused.fault.contains("expected a byte"), "{refused}");
}

#[test]
fn slow_reading_and_swelling_are_found() {
    let slow = found_in(
        |bytes| {
            if bytes.len() > 9 {
                std::thread::sleep(READ_MAX);
            }
            Ok(bytes.first().copied().unwrap_or(0))
        },
        one,
    );
    assert!(slow.fault.contains("decoding took"), "{slow}");
    let swells = found_in(
        |bytes| Ok(bytes.first().copied().unwrap_or(0)),
        |digit| if *digit == 200 { vec![*digit; 2 << 20].into() } else { one(digit) },
    );
    assert!(swells.fault.contains("bytes were re-encoded as"), "{swells}");
}

#[test]
fn a_corpus_that_is_not_valid_is_refused() {
    let decode = |bytes: &Bytes| Ok(bytes.len());
    let wrong = Target::new("wrong", vec![7], decode, |_| Bytes::from_static(b"x"));
    let finding = Fuzzer::new(vec![digit(), wrong]).err().unwrap();
    assert_eq!((finding.target, finding.at), ("wrong", None));
}
