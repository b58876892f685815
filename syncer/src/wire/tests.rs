use super::*;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Hlc;
use proptest::prelude::*;

fn batch(effects: Vec<RemoteEffect>) -> Batch {
    Batch {
        origin: Origin { cluster: ClusterId(2), incarnation: Incarnation(1) },
        group: GroupId(7),
        slots: SlotRange { first: Slot(0), last: Slot(8191) },
        from: LogId { term: 1, index: 4 },
        to: LogId { term: 2, index: 6 },
        closed: Stamp { hlc: Hlc::from_ms(5), cluster: ClusterId(2) },
        fence: SequenceGuard { term: 2, next_seq: 2 },
        vector: vec![(ClusterId(1), Stamp { hlc: Hlc::from_ms(4), cluster: ClusterId(1) })],
        sent_ms: 9,
        evaluated_ms: 5,
        effects,
    }
}

fn effect(index: u64, body: Vec<u8>) -> RemoteEffect {
    RemoteEffect { index, slot: Some(Slot(3)), body: Bytes::from(body) }
}

fn messages() -> Vec<Message> {
    let (group, cursor) = (GroupId(7), LogId { term: 2, index: 6 });
    vec![
        Message::Hello(Hello {
            oldest: 1,
            newest: 1,
            cluster: ClusterId(2),
            incarnation: Incarnation(1),
            layout: 3,
        }),
        Message::Ping { sent_ms: 300 },
        Message::Pong {
            sent_ms: 300,
            wall_ms: 301,
            knows: vec![(ClusterId(2), View::Counts), (ClusterId(3), View::Fenced)],
            mesh: 0,
            level: FormatLevel::ONE,
        },
        Message::Open {
            namespace: "default".into(),
            group,
            slots: SlotRange::ALL,
            shape: Shape::default(),
        },
        Message::Cursor { group, cursor },
        Message::Batch(batch(vec![effect(5, b"ab".to_vec()), effect(6, vec![])])),
        Message::Ack { group, cursor, received_ms: 1, committed_ms: 2 },
        Message::Gap { group, cursor },
        Message::Parked { group, ahead_ms: 700 },
        Message::Refused { reason: "no".into() },
    ]
}

fn payload(message: &Message) -> Bytes {
    let frame = message.encode();
    let len = u32::from_be_bytes(frame[..4].try_into().unwrap()) as usize;
    assert_eq!(len, frame.len() - 4, "the length is that of what follows");
    frame.slice(4..)
}

#[test]
fn bytes_of_version_1_stay_as_they_are() {
    let hex: Vec<String> = messages()
        .iter()
        .map(|message| message.encode().iter().map(|byte| format!("{byte:02x}")).collect())
        .collect();
    assert_eq!(hex.join("\n"), include_str!("link.v1.hex").trim());
}

#[cfg(feature = "lab")]
#[test]
fn samples_have_their_golden_bytes() {
    let fuzzer = crate::fuzz::fuzzer().unwrap();
    flotilla_base::fuzz::golden::assert_pinned(&fuzzer, include_str!("samples.hex"));
}

#[cfg(feature = "lab")]
#[test]
fn bytes_without_later_fields_stay_as_they_are() {
    let cut = Box::new(flotilla_group::fuzz::sample::cut());
    let open = FullSyncMessage::Open { namespace: "a".into(), id: 9, cut, shape: Shape::default() };
    let open_hex = "010b01016100000000000000090202ac0215552aa903f0a20403900300000000\
                    00080003020201000000000004000301030000000000090003034d0103010900\
                    003fff000000000009000303010402";
    let knows = vec![(ClusterId(3), View::Overdue)];
    let pong = Message::Pong { sent_ms: 1, wall_ms: 2, knows, mesh: 4, level: FormatLevel::ONE };
    for (message, expected) in [(Message::FullSync(open), open_hex), (pong, "0203010201030104")] {
        let bytes = payload(&message);
        let unsealed = bytes[..bytes.len() - 4].iter();
        let hex: String = unsealed.map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected);
        assert_eq!(Message::decode(&bytes), Ok(message));
    }
}

#[test]
fn what_was_written_is_read_back() {
    for message in messages() {
        assert_eq!(Message::decode(&payload(&message)), Ok(message));
    }
}

#[test]
fn a_pong_uses_wire_version_2_only_to_carry_a_mesh_version() {
    let knows = vec![(ClusterId(3), View::Fenced)];
    let pong = |mesh| Message::Pong {
        sent_ms: 1,
        wall_ms: 2,
        knows: knows.clone(),
        mesh,
        level: FormatLevel::ONE,
    };
    assert_eq!((payload(&pong(0))[0], payload(&pong(300))[0]), (1, 2));
    assert_eq!(Message::decode(&payload(&pong(300))), Ok(pong(300)));
}

#[test]
fn bytes_of_version_3_stay_as_they_are() {
    let history = History {
        origin: Origin { cluster: ClusterId(2), incarnation: Incarnation(1) },
        group: GroupId(7),
        slots: SlotRange::ALL,
        applied: LogId { term: 2, index: 6 },
        latest: Hlc(9),
        gaps: vec![flotilla_group::sync::rollback_detection::Gap { after: Hlc(3), before: Hlc(8) }],
        heard: Vec::new(),
        barred: Incarnation(4),
    };
    let ask = Message::AskHistories { namespace: "a".into(), slots: SlotRange::ALL };
    let histories = "030e01 0201 07 00003fff 0206 0000000000000009 \
                     01 0000000000000003 0000000000000008 00 04";
    for (message, expected) in [
        (ask, "030d 0161 00003fff"),
        (Message::Histories(vec![history]), histories),
        (Message::Receiving, "030f"),
    ] {
        let bytes = payload(&message);
        let unsealed = bytes[..bytes.len() - 4].iter();
        let hex: String = unsealed.map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace(' ', ""));
        assert_eq!(Message::decode(&bytes), Ok(message));
    }
}

#[test]
fn bytes_of_version_4_stay_as_they_are() {
    let pong = |level| Message::Pong { sent_ms: 1, wall_ms: 2, knows: vec![], mesh: 0, level };
    let (group, slots, shape) = (GroupId(7), SlotRange::ALL, Shape::COLOCATED);
    let routed = |colocated| {
        let routing = Routing::Prefix(PrefixRule::new(b':', 2).unwrap());
        Message::Open { namespace: "a".into(), group, slots, shape: Shape { colocated, routing } }
    };
    for (message, expected) in [
        (pong(FormatLevel::TWO), "0403 01 02 00 00 02"),
        (pong(FormatLevel(9)), "0403 01 02 00 00 09"),
        (Message::Open { namespace: "a".into(), group, slots, shape }, "0404 0161 07 00003fff 01"),
        (routed(false), "0404 0161 07 00003fff 02 3a 02"),
        (routed(true), "0404 0161 07 00003fff 03 3a 02"),
    ] {
        let bytes = payload(&message);
        let unsealed = bytes[..bytes.len() - 4].iter();
        let hex: String = unsealed.map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace(' ', ""));
        assert_eq!(Message::decode(&bytes), Ok(message));
    }
}

#[test]
fn an_unknown_namespace_shape_is_refused() {
    for shape in [&[4][..], &[0], &[2, b':', 0], &[2, b'\n', 1]] {
        let mut out = Encoder::new();
        out.put_raw(&[LEVEL_VERSION, KIND_OPEN, 1, b'a', 7, 0, 0, 0x3f, 0xff]);
        out.put_raw(shape);
        out.seal(0);
        let error = Message::decode(&out.into_bytes()).unwrap_err();
        assert!(error.to_string().contains("namespace shape"), "{error}");
    }
}

#[test]
fn the_largest_write_of_a_command_fits_a_frame() {
    let half = || vec![7; flotilla_eval::COMMAND_BYTES_MAX / 2];
    let message = Message::Batch(batch(vec![effect(5, half()), effect(5, half())]));
    assert!(Message::decode(&payload(&message)) == Ok(message));
}

#[test]
fn a_body_is_compressed_when_that_pays_and_comes_back_the_same() {
    let dull = Message::Batch(batch(vec![effect(5, vec![7; 100_000])]));
    assert!(payload(&dull).len() < 1000);
    assert_eq!(Message::decode(&payload(&dull)), Ok(dull));
    let mut noise = 1u64;
    let mut next = || {
        noise = noise.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (noise >> 56) as u8
    };
    let noisy = Message::Batch(batch(vec![effect(5, (0..10_000).map(|_| next()).collect())]));
    assert!(payload(&noisy).len() < 10_200, "noise is sent as it is");
    assert_eq!(Message::decode(&payload(&noisy)), Ok(noisy));
}

#[test]
fn every_truncation_and_every_flipped_bit_is_refused() {
    for message in messages() {
        let whole = payload(&message);
        for len in 0..whole.len() {
            assert!(Message::decode(&whole.slice(..len)).is_err());
        }
        for bit in 0..whole.len() * 8 {
            let mut bad = whole.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Message::decode(&Bytes::from(bad)).is_err());
        }
    }
}

#[test]
fn a_body_that_lies_about_its_length_is_refused() {
    let packed = zstd::bulk::compress(&[0; 5000], 1).unwrap();
    for len in [0, 4999, 5001, BODY_BYTES_MAX as u64 + 1, u64::MAX] {
        let mut out = Encoder::new();
        out.put_u8(BODY_ZSTD);
        out.put_varint(len);
        out.put_bytes(&packed);
        let bytes = out.into_bytes();
        assert!(take_body(&mut Decoder::shared(&bytes)).is_err(), "{len}");
    }
}

proptest! {
    #[test]
    fn garbage_with_a_valid_checksum_never_panics(
        kind in 0u8..16,
        garbage in proptest::collection::vec(any::<u8>(), 0..120),
    ) {
        let mut out = Encoder::new();
        out.put_u8(LINK_VERSION);
        out.put_u8(kind);
        out.put_raw(&garbage);
        out.seal(0);
        let _ = Message::decode(&out.into_bytes());
    }

    #[test]
    fn any_effects_survive(
        effects in proptest::collection::vec(
            (any::<u64>(), proptest::option::of(0u16..16_384), any::<Vec<u8>>()), 0..20),
    ) {
        let effects = effects
            .into_iter()
            .map(|(index, slot, body)| RemoteEffect {
                index,
                slot: slot.map(Slot),
                body: Bytes::from(body),
            })
            .collect();
        let message = Message::Batch(batch(effects));
        prop_assert_eq!(Message::decode(&payload(&message)), Ok(message));
    }
}

#[test]
fn the_frames_that_fetch_marks_are_pinned() {
    let body = |message: Message| {
        let frame = message.encode();
        frame[4..frame.len() - 4].to_vec()
    };
    assert_eq!(body(Message::AskMarks { namespace: "a".into() }), [4, 20, 1, b'a']);
    assert_eq!(body(Message::Marks(Vec::new())), [4, 21, 0]);
}

/// Sends batches through one stream, checks what arrives, and returns the size of each frame.
fn through_one_stream(batches: impl IntoIterator<Item = Batch>) -> Vec<usize> {
    let (mut packer, mut unpacker) = (packed::Packer::default(), packed::Unpacker::default());
    let send = |batch: Batch| {
        let packed = packer.pack(&batch);
        let message = Message::Batch(batch);
        let frame = packed.unwrap_or_else(|| message.encode());
        assert_eq!(frame[..4], (frame.len() as u32 - 4).to_be_bytes());
        assert_eq!(Message::decode(&unpacker.unpack(&frame.slice(4..)).unwrap()), Ok(message));
        frame.len()
    };
    batches.into_iter().map(send).collect()
}

fn order(number: u64) -> Batch {
    let json = format!(
        r#"{{"order":{number},"customer":"customer-{}","status":"shipped","currency":"EUR",
        "address":{{"street":"Main Street {}","city":"Springfield","country":"DE"}},"total":{}}}"#,
        number * 7919 % 10_000,
        number % 90,
        number * 104_729 % 100_000
    );
    batch(vec![effect(5, json.into_bytes())])
}

#[test]
fn single_writes_are_compressed_in_the_context_of_earlier_ones() {
    let packed: usize = through_one_stream((0..500).map(order)).iter().sum();
    let alone: usize = (0..500).map(|number| Message::Batch(order(number)).encode().len()).sum();
    assert!(packed * 3 < alone, "{packed} bytes instead of {alone}");
}

#[test]
fn a_packed_frame_has_a_fixed_header_and_needs_the_frames_before_it() {
    let mut packer = packed::Packer::default();
    let small = batch(vec![effect(5, b"ab".to_vec())]);
    let frames = [(); 2].map(|()| packer.pack(&small).unwrap().slice(4..));
    let plain_len = payload(&Message::Batch(small)).len() as u8;
    assert_eq!(frames[0][..9], [4, 24, plain_len, 0x28, 0xB5, 0x2F, 0xFD, 0x00, 0x28]);
    assert!(packed::Unpacker::default().unpack(&frames[1]).is_err());
    for len in [plain_len - 1, plain_len + 1] {
        let wrong = [&frames[0][..2], &[len], &frames[0][3..]].concat();
        assert!(packed::Unpacker::default().unpack(&wrong.into()).is_err());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn packed_and_plain_batches_share_a_stream(
        bodies in prop::collection::vec((0..40_000usize, any::<u64>(), 1..=256u64), 1..20),
    ) {
        through_one_stream(bodies.into_iter().map(|(len, mut state, alphabet)| {
            let byte = |_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                ((state >> 33) % alphabet) as u8
            };
            batch(vec![effect(5, (0..len).map(byte).collect())])
        }));
    }
}
