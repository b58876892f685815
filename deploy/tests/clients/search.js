// The search API of node-redis, in RESP2 and RESP3. Argument: a plain port.

const assert = require("node:assert/strict");
const { createClient, SCHEMA_FIELD_TYPE } = require("redis");

async function check(RESP) {
  const url = `redis://127.0.0.1:${process.argv[2]}`;
  const client = await createClient({ url, RESP }).connect();
  const schema = {
    city: { type: SCHEMA_FIELD_TYPE.TAG, SEPARATOR: ";", CASESENSITIVE: true },
    age: { type: SCHEMA_FIELD_TYPE.NUMERIC, AS: "years", SORTABLE: true },
  };
  await client.hSet("person:1", { city: "Oslo;Rome", age: 30 });
  assert.equal(await client.ft.create("people", schema, { ON: "HASH", PREFIX: "person:" }), "OK");
  await client.hSet("person:2", { city: "Oslo", age: 41 });
  await client.hSet("person:3", { city: "oslo", age: 52 });

  const { total, documents } = await client.ft.search("people", "@city:{$city} @years:[0 99]", {
    PARAMS: { city: "Oslo" },
    SORTBY: { BY: "years", DIRECTION: "DESC" },
    LIMIT: { from: 0, size: 1 },
  });
  const found = documents.map(({ id, value }) => [id, { ...value }]);
  assert.deepEqual([total, found], [2, [["person:2", { city: "Oslo", age: "41" }]]]);
  const keys = await client.ft.searchNoContent("people", "@years:[(30 +inf]");
  assert.deepEqual(keys.documents, ["person:2", "person:3"]);
  const some = await client.ft.search("people", "@city:{Rome}", { RETURN: ["years"] });
  assert.deepEqual({ ...some.documents[0].value }, { years: "30" });

  const info = await client.ft.info("people");
  assert.deepEqual([info.index_name, info.num_docs, info.percent_indexed], ["people", 3, 1]);
  const { attribute, flags } = info.attributes[1];
  assert.deepEqual([attribute, flags], ["years", ["SORTABLE"]]);
  assert.deepEqual(await client.ft._list(), ["people"]);
  await assert.rejects(client.ft.create("people", schema), { message: "Index already exists" });
  assert.equal(await client.ft.dropIndex("people", { DD: true }), "OK");
  assert.equal(await client.exists("person:1"), 0);
  client.destroy();
}

check(2)
  .then(() => check(3))
  .catch((error) => {
    console.error(error);
    process.exit(1);
  });
