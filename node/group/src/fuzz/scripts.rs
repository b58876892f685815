//! Fuzz targets for the messages and rows of scripts and functions.

use crate::leader::script::libraries::{StoredFunction, StoredLibrary};
use crate::messages::script::{CacheRequest, Caller, ScriptSeal};
use bytes::Bytes;
use flotilla_base::fuzz::Target;
use flotilla_script::{CallKind, Digest, FunctionInfo, Library, ScriptFlags};
use flotilla_topology::ids::NamespaceId;

pub(super) fn targets() -> Vec<Target> {
    let (code, flags) = (Bytes::from_static(b"#!lua name=a\n"), ScriptFlags::NO_WRITES);
    let digest = Digest::of(&code);
    let caller = Caller { rights: code.clone(), is_cluster_client: true };
    let seals =
        [(Some(digest), false), (None, false), (None, true)].map(|(digest, needs_open_home)| {
            ScriptSeal { digest, caller: caller.clone(), needs_open_home }
        });
    let requests = vec![
        CacheRequest::Fetch(digest),
        CacheRequest::Exists(vec![digest; 2]),
        CacheRequest::Flush,
        CacheRequest::Kill(CallKind::Script, None),
        CacheRequest::Kill(CallKind::Function, Some(NamespaceId(7))),
        CacheRequest::TimeLimit(5000),
    ];
    let function = |description| FunctionInfo { name: "f".into(), description, flags };
    let functions = vec![function(None), function(Some(code.clone()))];
    let library = StoredLibrary { library: Library { name: "a".into(), functions }, code };
    let function = StoredFunction { library: "a".into(), digest, flags };
    let mut all = vec![
        Target::new("seal of a script", seals.to_vec(), ScriptSeal::decode, ScriptSeal::encode),
        Target::new("script cache request", requests, CacheRequest::decode, CacheRequest::encode),
        Target::new("library row", vec![library], StoredLibrary::decode, StoredLibrary::encode),
        Target::new("function row", vec![function], StoredFunction::decode, StoredFunction::encode),
        flotilla_eval::libraries_fuzz_target(),
        flotilla_eval::range_fuzz_target(),
    ];
    all.extend(flotilla_script::fuzz::targets());
    all
}
