"""The search API of redis-py, in every reply mode. Arguments: a plain port and a cluster port."""

import sys

import redis
from redis.commands.search.aggregation import AggregateRequest
from redis.commands.search.field import NumericField, TagField, TextField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import NumericFilter, Query


def found(result):
    """The total and the documents, also from the raw map that `protocol=3` returns."""
    if isinstance(result, dict):
        documents = [(it["id"], it.get("extra_attributes", {})) for it in result["results"]]
        return result["total_results"], documents
    documents = [dict(vars(document)) for document in result.docs]
    for document in documents:
        del document["payload"]
    return result.total, [(document.pop("id"), document) for document in documents]


def refused(reason, call, *args):
    try:
        call(*args)
    except redis.ResponseError as error:
        assert reason in str(error), error
    else:
        raise AssertionError(f"not refused: {reason}")


def check(client):
    index = client.ft("people")
    client.hset("person:1", mapping={"city": "New York;Oslo", "age": 30})
    fields = [TagField("city", separator=";"), NumericField("age", as_name="years", sortable=True)]
    definition = IndexDefinition(prefix=["person:"], index_type=IndexType.HASH)
    assert index.create_index(fields, definition=definition, stopwords=[]) == "OK"
    client.hset("person:2", mapping={"city": "oslo", "age": 41})
    client.hset("person:3", mapping={"city": "Rome", "age": 52})

    first = ("person:1", {"city": "New York;Oslo", "age": "30"})
    assert found(index.search("@city:{new york}")) == (1, [first])
    query = Query("@city:{$city} @years:[$min +inf]").return_field("years", as_field="y")
    result = index.search(query, query_params={"city": "Oslo", "min": 35})
    assert found(result) == (1, [("person:2", {"y": "41"})])
    query = Query("*").sort_by("years", asc=False).paging(1, 1).no_content()
    assert found(index.search(query)) == (3, [("person:2", {})])
    assert found(index.search(Query("*").add_filter(NumericFilter("years", 0, 30)))) == (1, [first])

    info = index.info()
    assert (info["index_name"], int(info["num_docs"]), int(info["indexing"])) == ("people", 3, 0)
    assert float(info["percent_indexed"]) == 1 and "years" in str(info["attributes"][1]), info
    refused("Index already exists", index.create_index, fields)
    refused("TEXT is not supported", client.ft("text").create_index, [TextField("title")])
    refused("FT.AGGREGATE", index.aggregate, AggregateRequest("*"))
    assert index.dropindex(delete_documents=True) == "OK"
    assert not client.exists("person:1")
    refused("Unknown index name", index.info)


plain, cluster = map(int, sys.argv[1:])
for options in [{}, {"protocol": 2}, {"protocol": 3}, {"legacy_responses": False}]:
    check(redis.Redis("127.0.0.1", plain, decode_responses=True, **options))
check(redis.RedisCluster("127.0.0.1", cluster, decode_responses=True, protocol=2))
