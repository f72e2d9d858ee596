"""Each field of a search over protocol buffers has its effect. The client's own suite sends few of them."""

import os
import time

from older_python import put_back_what_python_lost

put_back_what_python_lost()

import riak

client = riak.RiakClient(protocol="pbc", host="127.0.0.1", pb_port=int(os.environ["RIAK_TEST_PB_PORT"]))
client.create_search_index("fields")
bucket = client.bucket("fields")
bucket.set_property("search_index", "fields")
for key, rank, colours in [("a", 3, ["red"]), ("b", 1, ["red", "blue"]), ("c", 2, ["blue"])]:
    bucket.new(key, data={"rank_i": rank, "colour_ss": colours}).store(w="all")


def keys(query="*:*", **fields):
    return "".join(found["_yz_rk"] for found in client.fulltext_search("fields", query, **fields)["docs"])


def is_refused(**fields):
    try:
        keys(**fields)
    except riak.RiakError:
        return True
    return False


for _ in range(600):
    if not is_refused() and len(keys()) == 3:
        break
    time.sleep(0.2)

assert keys(presort=b"key") == "abc"
assert keys(sort="rank_i asc") == "bca"
assert keys(sort="rank_i asc", start=1, rows=1) == "c"
assert keys(rows=0) == keys(start=3) == keys(start=2**32 - 1) == ""
assert keys(filter="rank_i:2") == "c"
assert keys("red blue", df="colour_ss", op="or", presort=b"key") == "abc"
assert keys("red blue", df="colour_ss", op="and") == "b"
assert keys("red blue", df="colour_ss", presort=b"score")[0] == "b"
assert client.fulltext_search("fields", "rank_i:2", fl=[b"rank_i"])["docs"] == [{"rank_i": "2"}]

for wrong in [{"presort": b"size"}, {"presort": b"key", "sort": "rank_i asc"}, {"op": "xor"}]:
    assert is_refused(**wrong), wrong
print("the fields of a search over protocol buffers are obeyed")
