"""Calls the entity of tests/entities/echo.rs through the client that openapi-python-client has written."""

import json
import sys

from client import Client, models
from client.api.echoes import (
    get_echoes_key_lists,
    get_echoes_key_nested,
    get_echoes_key_plain,
    post_echoes_key_filter,
    post_echoes_key_write,
)

client = Client(base_url=sys.argv[1], raise_on_unexpected_status=True)
KEY = "a/é b"
TEXTS = ["123", "null", "true", "", " a&b=c+%é", '"quoted"', "[1]", "{}"]


def call(operation, **arguments):
    answer = operation.sync_detailed(KEY, client=client, **arguments)
    assert answer.status_code == 200, answer.content
    return json.loads(answer.content)


for text in TEXTS:
    reply = call(get_echoes_key_plain, text=text, number=-5, real=0.5, flag=True, colour=models.Colour.RED, maybe=text)
    assert reply == [text, -5, 0.5, True, "red", text], reply

    for tags in [], [text], [text, "b"]:
        reply = call(get_echoes_key_lists, tags=tags, text=text, maybe=text, numbers=[7], colours=[models.Colour.GREEN])
        assert reply == [tags, text, text, [7], ["green"]], reply
assert call(get_echoes_key_lists, tags=["a"], text="b") == [["a"], "b", None, None, []]

nested = {
    "filter": {"name": "1", "most": None},
    "shapes": [{"kind": "circle", "radius": 1.5}, {"kind": "label", "text": "null"}],
    "counts": {"a": 1},
    "opaque": {"level": 2},
}
as_json = {name.replace("filter", "filter_"): json.dumps(value) for name, value in nested.items()}
assert call(get_echoes_key_nested, **as_json) == list(nested.values())

body = {
    "text": "123",
    "tags": ["null"],
    "colour": "red",
    "filter": nested["filter"],
    "shapes": nested["shapes"],
    "counts": nested["counts"],
    "pair": [1, "2"],
    "any": {"a": [1, None]},
    "opaque": nested["opaque"],
    "maybe": 2**63,
}
assert call(post_echoes_key_write, body=models.PostEchoesKeyWriteBody.from_dict(body)) == list(body.values())

found = post_echoes_key_filter.sync(KEY, client=client, body=models.PostEchoesKeyFilterBody(name="x"))
assert found == models.Filter(name="x", most=None), found
declined = post_echoes_key_filter.sync_detailed(KEY, client=client, body=models.PostEchoesKeyFilterBody(name=""))
assert (declined.status_code, declined.parsed.error) == (409, "no name"), declined
print("the Python client works")
