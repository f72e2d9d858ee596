"""Writes to the entities, chat, kv and search of the example `bank`, and knows what reads and lists must show."""

import itertools
from collections.abc import Callable

from nodes import Answer, Node, require

MODULES = ("entities", "chat", "kv", "search")


class Records:
    """Each key is written once, with a number from its name. Several threads may use it."""

    def __init__(self, node: Node, first_number: int = 1) -> None:
        self.numbers = itertools.count(first_number)
        self.acknowledged: dict[str, list[int]] = {module: [] for module in MODULES}
        node.run("search", "index", "create", "books")

    def write(self, node: Node, module: str, query: str = "") -> Answer:
        number = next(self.numbers)
        requests: dict[str, tuple[str, str, object]] = {
            "entities": ("POST", f"/accounts/k{number}/deposit", {"cents": number}),
            "chat": ("POST", f"/chat/users/k{number}/messages?{query}", {"text": str(number)}),
            "kv": ("PUT", f"/buckets/b/keys/k{number}?{query}", number),
            "search": ("POST", "/solr/books/update?commit=true", [{"id": f"k{number}", "number_i": number}]),
        }
        answer = node.ask(*requests[module])
        if answer.ok:
            self.acknowledged[module].append(number)
        return answer

    def read(self, node: Node, module: str, number: int) -> Answer:
        """Fails unless the answer is right or an error."""
        reads: dict[str, tuple[str, Callable[[Answer], bool]]] = {
            "entities": (f"/accounts/k{number}/balance", lambda it: it.json() == number),
            "chat": (f"/chat/users/k{number}/messages", lambda it: [each["text"] for each in it.json()["messages"]] == [str(number)]),
            "kv": (f"/buckets/b/keys/k{number}", lambda it: it.json() == number),
            "search": (f"/solr/books/get?id=k{number}", lambda it: (it.json()["doc"] or {}).get("number_i") == number),
        }
        path, is_right = reads[module]
        answer = node.ask("GET", path)
        require(is_right(answer) if answer.ok else is_error(answer), f"{node.name} answers {path} with {answer}")
        return answer

    def list(self, node: Node, module: str) -> Answer:
        """Fails unless the list has all keys that were acknowledged before, or ends with an error."""
        missing = {f"k{number}" for number in self.acknowledged[module].copy()}
        path, field = {
            "entities": ("/admin/backup/entities/keys?entity=accounts", "keys"),
            "chat": ("/chat/users?limit=1000", "users"),
            "kv": ("/buckets/b/keys?keys=true", "keys"),
            "search": ("/solr/books/select?q=*:*&fl=id&rows=10000", "response"),
        }[module]

        after = ""
        while (answer := node.ask("GET", path + after)).ok:
            page = answer.json()
            missing -= {each["id"] for each in page[field]["docs"]} if module == "search" else set(page[field])
            if not (page.get("next") and page[field]):
                require(not missing, f"{node.name} answers {path} without {len(missing)} keys, such as {sorted(missing)[:3]}")
                return answer
            after = f"&after={page['next']}"

        require(is_error(answer), f"{node.name} answers {path} with {answer}")
        return answer


def is_error(answer: Answer) -> bool:
    return not answer.arrived or answer.status >= 500
