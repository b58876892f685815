//! Reads pairs of keys of any type. Each pair is read atomically, by one script.

use super::value::{Contents, Item, State, Type};
use crate::resp::{Client, Value};
use anyhow::{Context, Result, bail};

/// Returns the type, the expiry and the items of both keys. An item is a name, a value and an
/// expiry.
const SCRIPT: &str = "
local function read(key)
  local kind, items = redis.call('TYPE', key).ok, {}
  local function add(name, value, at) items[#items + 1] = {name, value, at or -1} end
  if kind == 'string' and redis.call('GETRANGE', key, 0, 3) == 'HYLL' then
    kind = 'hyperloglog'
    add('', tostring(redis.call('PFCOUNT', key)))
  elseif kind == 'string' then
    add('', redis.call('GET', key))
  elseif kind == 'hash' then
    local all = redis.call('HGETALL', key)
    for i = 1, #all, 2 do
      add(all[i], all[i + 1], redis.call('HPEXPIRETIME', key, 'FIELDS', 1, all[i])[1])
    end
  elseif kind == 'zset' then
    local all = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
    for i = 1, #all, 2 do add(all[i], all[i + 1]) end
  elseif kind == 'set' then
    for _, member in ipairs(redis.call('SMEMBERS', key)) do add(member, '') end
  elseif kind == 'list' then
    for _, element in ipairs(redis.call('LRANGE', key, 0, -1)) do add(element, '') end
  elseif kind == 'stream' then
    for _, entry in ipairs(redis.call('XRANGE', key, '-', '+')) do add(entry[1], entry[2][2]) end
  end
  return {kind, redis.call('PEXPIRETIME', key), items}
end
return {read(KEYS[1]), read(KEYS[2])}";
const PIPELINE_MAX: usize = 64;

pub(super) async fn read(client: &mut Client, pairs: &[[String; 2]]) -> Result<Vec<State>> {
    let mut states = Vec::new();
    for batch in pairs.chunks(PIPELINE_MAX) {
        let commands = Vec::from_iter(batch.iter().map(|[a, b]| ["EVAL_RO", SCRIPT, "2", a, b]));
        for (keys, reply) in batch.iter().zip(client.pipeline(&commands).await?) {
            if let Value::Error(error) = &reply {
                bail!("cannot read {keys:?}: {}", String::from_utf8_lossy(error));
            }
            states.push(state(&reply).with_context(|| format!("{keys:?} read as {reply:?}"))?);
        }
    }
    Ok(states)
}

fn state(reply: &Value) -> Option<State> {
    let [a, b] = array(reply)? else { return None };
    Some([key(a)?, key(b)?])
}

fn key(reply: &Value) -> Option<Option<Contents>> {
    let [ty, Value::Int(at), items] = array(reply)? else { return None };
    let ty = match ty.text()?.as_str() {
        "none" => return Some(None),
        "string" => Type::String,
        "hyperloglog" => Type::HyperLogLog,
        "hash" => Type::Hash,
        "set" => Type::Set,
        "zset" => Type::SortedSet,
        "list" => Type::List,
        "stream" => Type::Stream,
        _ => return None,
    };
    let mut items: Vec<Item> = array(items)?.iter().map(item).collect::<Option<_>>()?;
    if ty != Type::List {
        items.sort();
    }
    Some(Some(Contents { ty, items, expires_ms: u64::try_from(*at).ok() }))
}

fn item(reply: &Value) -> Option<Item> {
    let [name, value, Value::Int(at)] = array(reply)? else { return None };
    Some(Item { name: name.text()?, value: value.text()?, expires_ms: u64::try_from(*at).ok() })
}

fn array(reply: &Value) -> Option<&[Value]> {
    match reply {
        Value::Array(values) => Some(values),
        _ => None,
    }
}
