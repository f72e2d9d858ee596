"""Riak's client, untouched, as users with narrow grants in a closed cluster, over both protocols."""

import os
import subprocess

from older_python import put_back_encryption, put_back_what_python_lost

put_back_what_python_lost()

import riak
import riak.transports.http
import riak.transports.tcp.connection
from riak.security import SecurityCreds

put_back_encryption(riak.transports.http)
put_back_encryption(riak.transports.tcp.connection)
PORT = int(os.environ["HTTPS_PORT"])
PASSWORD = "correct horse"
VALUES = ["riak_kv_mapreduce", "map_object_value"]


def ringwork(*words):
    subprocess.run([os.environ["RINGWORK"], *words], input=PASSWORD, text=True, check=True, stdout=subprocess.DEVNULL)


def connect(protocol, user, password=PASSWORD):
    login = SecurityCreds(username=user, password=password, cacert_file=os.environ["AUTHORITY"]) if user else None
    return riak.RiakClient(protocol=protocol, host="localhost", http_port=PORT, pb_port=PORT + 7, credentials=login)


def refusal(action, *arguments):
    try:
        action(*arguments)
    except riak.RiakError as error:
        return str(error)
    raise SystemExit("a request is not refused")


def add_member(client, bucket):
    members = riak.datatypes.Set(client.bucket_type("sets").bucket(bucket), "k")
    members.add("a")
    members.store()


def get_members(client, bucket):
    return riak.datatypes.Set(client.bucket_type("sets").bucket(bucket), "k").reload()


# Each request with the grant that it needs: the permission, and where. The bucket, index or schema is "mine".
REQUESTS = [
    ("kv.put", "default/mine", lambda client, name: client.bucket(name).new("k", 1).add_index("n_int", 1).store(w=3)),
    ("kv.get", "default/mine", lambda client, name: client.bucket(name).get("k")),
    ("kv.index", "default/mine", lambda client, name: client.bucket(name).get_index("n_int", 1)),
    ("kv.mapreduce", "default/mine", lambda client, name: client.add(name, "k").map(VALUES).run()),
    ("kv.list_keys", "default/mine", lambda client, name: client.add(name).map(VALUES).run()),
    ("kv.get_bucket", "default/mine", lambda client, name: client.bucket(name).get_properties()),
    ("kv.set_bucket", "default/mine", lambda client, name: client.bucket(name).set_property("r", 2)),
    ("kv.delete", "default/mine", lambda client, name: client.bucket(name).delete("other")),
    ("kv.put", "sets/mine", add_member),
    ("kv.get", "sets/mine", get_members),
    ("search.admin", "mine", lambda client, name: client.create_search_index(name)),
    ("search.query", "mine", lambda client, name: client.fulltext_search(name, "*:*")),
]

ringwork("bucket-type", "create", "sets", "datatype=set", "--activate")
for protocol in ("http", "pbc"):
    user = f"over-{protocol}"
    ringwork("user", "add", user, "--password-stdin")
    client = connect(protocol, user)
    for permission, place, request in REQUESTS:
        # Over HTTP the client does not always pass on the text.
        assert permission in refusal(request, client, "mine") or protocol == "http", permission
        ringwork("user", "grant", user, permission, "--on", place)
        request(client, "mine")
        refusal(request, client, "theirs")

    # A link must not lead a job into another bucket.
    client.bucket("mine").new("k", 1).add_link(("theirs", "k", "tag")).store(w=3)
    assert "default/theirs" in refusal(client.add("mine", "k").link().map(VALUES).run)

    # A connection that is open loses its rights with the user.
    ringwork("user", "remove", user)
    refusal(client.bucket("mine").get, "k")

assert "STARTTLS" in refusal(connect("pbc", None).ping)
assert "Could not authorize" in refusal(connect("pbc", "ann", "wrong").ping)
assert connect("pbc", "ann").bucket("fruit").get("apple").data == {"colour": "red"}
print("closed cluster: grants hold over both protocols")
