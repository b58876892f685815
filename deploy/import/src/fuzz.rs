//! Fuzz targets for what the importer reads from files and servers.

use crate::cluster;
use crate::follow::stream_limits;
use crate::rdb::digest::Digest;
use crate::rdb::gzip::{Gunzip, packed};
use crate::rdb::{ARRAYS_BODY, Keys, Position, Rdb, SAMPLE_BODY, file_of};
use crate::source::touched::change_of;
use bytes::{Bytes, BytesMut};
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use flotilla_protocol::resp::RequestReader;
use std::sync::Arc;

fn refused<E>(_: E) -> DecodeError {
    DecodeError { expected: "valid input of the importer", offset: 0 }
}

/// The input is the body of a file, because the checksum would reject every mutation.
fn open(body: &Bytes) -> Result<[Rdb; 1], DecodeError> {
    let file = Bytes::from(file_of(body));
    let len = file.len() as u64;
    Ok([Rdb::new(String::new(), Arc::new(file), len).map_err(refused)?])
}

fn skip_file(body: &Bytes) -> Result<Bytes, DecodeError> {
    Keys::new(&open(body)?, Position::START, &|_, _| false).batch().map_err(refused)?;
    Ok(body.clone())
}

fn read_file(body: &Bytes) -> Result<Bytes, DecodeError> {
    let files = open(body)?;
    let mut keys = Keys::new(&files, Position::START, &|_, _| true);
    while let Some((_, records)) = keys.batch().map_err(refused)? {
        for record in records {
            let digest = Digest::of(&record.key, &record.value, 0);
            assert!(digest.is_ok(), "a value that passed the check can be read again");
        }
    }
    assert!(skip_file(body).is_ok(), "values that can be read can be skipped");
    Ok(body.clone())
}

fn read_stream(bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let (mut reader, mut buffer) =
        (RequestReader::new(stream_limits()), BytesMut::from(&bytes[..]));
    while let Some(args) = reader.next(&mut buffer).map_err(refused)? {
        change_of(&args);
    }
    Ok(bytes.clone())
}

fn read_gzip(bytes: &Bytes) -> Result<Bytes, DecodeError> {
    std::io::copy(&mut Gunzip::new(&bytes[..]), &mut std::io::sink()).map_err(refused)?;
    Ok(bytes.clone())
}

fn read_nodes(bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let nodes = cluster::parse(&String::from_utf8_lossy(bytes)).ok_or_else(|| refused(()))?;
    cluster::check_whole(&nodes).map(|()| bytes.clone()).map_err(refused)
}

/// The targets for RDB and gzip files, the replication stream and CLUSTER NODES.
pub fn targets() -> Vec<Target> {
    let stream =
        vec!["SELECT 1\r\nCOPY a b DB 2\r\nMOVE a 1\r\nSORT a STORE b\r\nSADD s m\r\n".into()];
    vec![
        Target::of_bytes("RDB file", vec![Bytes::from_static(SAMPLE_BODY)], read_file),
        Target::of_bytes("skipped RDB values", vec![Bytes::from_static(ARRAYS_BODY)], skip_file),
        Target::of_bytes("gzip file", vec![packed(SAMPLE_BODY).into()], read_gzip),
        Target::of_bytes("replication stream", stream, read_stream),
        Target::of_bytes("CLUSTER NODES", vec![cluster::SAMPLE_NODES.into()], read_nodes),
    ]
}
