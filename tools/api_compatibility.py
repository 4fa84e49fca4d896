"""Finds the changes between two OpenAPI documents that would break a client of the older API.

The new server must accept every request that the old client can send. The old client must accept
every response that the new server can send. So one check serves both directions: the receiver's
schema must allow all that the sender's schema allows.

Only the subset of JSON Schema that `cluster/api/openapi.py` writes is supported.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from operator import ge, le

from strongroom.cluster.api.openapi import Schema

_LIMITS = {"minimum": ge, "exclusiveMinimum": ge, "maximum": le, "maxLength": le, "maxItems": le}
"""For each JSON Schema limit, how the sender's value must compare with the receiver's.

For example, `maximum` maps to `le`: the sender's maximum must not exceed the receiver's.
"""


def breaking_changes(old: Schema, new: Schema) -> list[str]:
    """Return a line for each change from `old` to `new` that would break a client."""
    changes: list[str] = []
    for path, methods in old["paths"].items():
        for method, before in methods.items():
            after = new["paths"].get(path, {}).get(method)
            found = _compare_operation(old, new, before, after) if after else ["it was removed"]
            changes += [f"{method.upper()} {path}: {change}" for change in found]
    return changes


def _compare_operation(old: Schema, new: Schema, before: Schema, after: Schema) -> Iterator[str]:
    for key in ("operationId", "tags", "servers"):  # generated clients are organised by them
        if before.get(key) != after.get(key):
            yield f"its {key} changed"
    requests = _Comparison(sender=old, receiver=new, is_response=False)
    yield from requests.values(_parameters(before), _parameters(after), "parameter")
    yield from requests.contents(
        before.get("requestBody", {}), after.get("requestBody", {}), "body"
    )
    responses = _Comparison(sender=new, receiver=old, is_response=True)
    for status, response in after["responses"].items():
        if status in before["responses"]:
            yield from responses.contents(response, before["responses"][status], "response")
        else:
            yield f"status {status} is new"


def _parameters(operation: Schema) -> Schema:
    """Return a JSON Schema for an object with one property for each parameter of `operation`."""
    parameters = operation.get("parameters", ())
    return {
        "type": "object",
        "properties": {parameter["name"]: parameter["schema"] for parameter in parameters},
        "required": [parameter["name"] for parameter in parameters if parameter["required"]],
    }


@dataclass(frozen=True)
class _Comparison:
    """Checks that one side of an API call accepts everything that the other side may send.

    `sender` and `receiver` are the OpenAPI documents of the two sides.
    """

    sender: Schema
    receiver: Schema
    is_response: bool

    def contents(self, sent: Schema, accepted: Schema, at: str) -> Iterator[str]:
        sent, accepted = sent.get("content", {}), accepted.get("content", {})
        if sent.keys() != accepted.keys():
            yield f"the media type of the {at} changed"
        for media_type in sent.keys() & accepted.keys():
            yield from self.values(sent[media_type]["schema"], accepted[media_type]["schema"], at)

    def values(self, sent: Schema, accepted: Schema, at: str) -> Iterator[str]:
        sent, accepted = _resolve(self.sender, sent), _resolve(self.receiver, accepted)
        if not self.is_response and sent.get("default") not in (None, accepted.get("default")):
            yield f"the default of {at} changed"
        for option in _options(self.sender, sent):
            candidates = _options(self.receiver, accepted)
            attempts = [
                list(self._option(option, candidate, at))
                for candidate in candidates
                if _fits(option, candidate)
            ]
            yield from min(attempts, key=len, default=[f"the type of {at} changed"])

    def _option(self, sent: Schema, accepted: Schema, at: str) -> Iterator[str]:
        if "enum" in accepted and not set(sent.get("enum", [None])) <= set(accepted["enum"]):
            yield f"the values of {at} changed"
        for limit, is_within in _LIMITS.items():
            if limit in accepted and not (
                limit in sent and is_within(sent[limit], accepted[limit])
            ):
                yield f"the {limit} of {at} changed"
        for keyword in ("pattern", "contentEncoding", "format", "prefixItems"):
            if keyword in accepted and sent.get(keyword) != accepted[keyword]:
                yield f"the {keyword} of {at} changed"
        for keyword in ("items", "additionalProperties"):
            if isinstance(accepted.get(keyword), dict) and isinstance(sent.get(keyword), dict):
                yield from self.values(sent[keyword], accepted[keyword], f"{at}[]")
        if accepted.get("type") == "object":
            yield from self._fields(sent, accepted, at)

    def _fields(self, sent: Schema, accepted: Schema, at: str) -> Iterator[str]:
        sent_fields, accepted_fields = sent.get("properties", {}), accepted.get("properties", {})
        old, new = (
            (accepted_fields, sent_fields) if self.is_response else (sent_fields, accepted_fields)
        )
        yield from (f"{at}.{name} was removed" for name in old if name not in new)
        if sent.get("additionalProperties") and accepted.get("additionalProperties") is False:
            yield f"{at} no longer takes unknown fields"
        for name in accepted.get("required", ()):
            if name in new and name not in sent.get("required", ()):
                yield f"{at}.{name} became {'optional' if self.is_response else 'required'}"
        for name in (name for name in old if name in new):
            yield from self.values(sent_fields[name], accepted_fields[name], f"{at}.{name}")


def _resolve(document: Schema, schema: Schema) -> Schema:
    name = schema.get("$ref", "").rpartition("/")[2]
    return document["components"]["schemas"][name] if name else schema


def _options(document: Schema, schema: Schema) -> list[Schema]:
    """Return the `anyOf` alternatives of `schema`, or `schema` alone if it has none.

    Limits of the outer schema, such as `maximum`, are copied into each alternative.
    """
    shared = {key: value for key, value in schema.items() if key in _LIMITS}
    return [{**_resolve(document, option), **shared} for option in schema.get("anyOf", [schema])]


def _fits(sent: Schema, accepted: Schema) -> bool:
    """Return whether the schema `accepted` allows the JSON type of the schema `sent`.

    For example, "number" allows "integer". A schema without `type` allows every type.
    """
    types = sent.get("type"), accepted.get("type")
    return types[1] in {None, types[0]} or types == ("integer", "number")
