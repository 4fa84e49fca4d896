"""A number below zero where a period or a count is asked for: refused, whichever field it is in.

In etcd a negative retention went through to what computes with it, and stopped the server.
"""

from collections.abc import Iterator
from typing import get_args

import pytest

from strongroom.cluster.api.bodies import body_fields, convert_body
from strongroom.cluster.protocol.api.declaration import Body
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.service_specs import (
    HealthDraft,
    OnChangeDraft,
    ReferenceDraft,
    ServiceDraft,
    UpdateDraft,
)
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import ControlLab, drafted

pytestmark = pytest.mark.threat("T-16")

PLAIN: dict[type[Body], dict[str, object]] = {
    OnChangeDraft: {"signal": "HUP"},
    HealthDraft: {"process": True},
    ReferenceDraft: {"source": "db", "on_lease_loss": "wipe"},
    ServiceDraft: {"name": "web", "uid": 20_003, "gid": 20_003},
}
"""What each needs to be taken: the control is the draft without the number."""


def numbers(draft: type[Body]) -> Iterator[str]:
    """Yield the names of the fields that take a number."""
    for name, hint in body_fields(draft).items():
        if {int, float} & {hint, *get_args(hint)}:
            yield name


def cases() -> list[tuple[type[Body], str]]:
    drafts = (OnChangeDraft, HealthDraft, UpdateDraft, ReferenceDraft, ServiceDraft, VersionTerms)
    return [(draft, name) for draft in drafts for name in numbers(draft)]


def test_fields_are_found() -> None:
    found = {f"{draft.__name__}.{name}" for draft, name in cases()}
    assert {"UpdateDraft.delay_s", "ServiceDraft.replicas", "VersionTerms.overlap_s"} <= found
    assert len(found) > 20


async def take(lab: ControlLab, draft: type[Body], **fields: object) -> None:
    """Ask for what a draft says, as the API does."""
    plain = convert_body({**PLAIN.get(draft, {}), **fields}, draft)
    context = lab.context()
    match plain:
        case VersionTerms():
            await lab.secrets.rotate(context, "db", SecretBytes(b"2"), terms=plain)
        case ServiceDraft():
            await lab.services.create(context, plain)
        case ReferenceDraft():
            await lab.services.create(context, drafted("web", references=(plain,)))
        case HealthDraft():
            await lab.services.create(context, drafted("web", "db", health=plain))
        case UpdateDraft():
            await lab.services.create(context, drafted("web", "db", update=plain))
        case _:
            await lab.services.create(context, drafted("web", "db", on_change=plain))


@pytest.mark.parametrize(("draft", "name"), cases())
async def test_number_below_zero_is_refused(lab: ControlLab, draft: type[Body], name: str) -> None:
    await lab.secret("db")
    with pytest.raises(InvalidRequest):
        await take(lab, draft, **{name: -1})
    await take(lab, draft)


@pytest.mark.parametrize("fields", [{"ttl_s": -1}, {"uses": -1}])
async def test_token_of_less_than_nothing_is_not_made(lab: ControlLab, fields) -> None:
    with pytest.raises(InvalidRequest):
        await lab.tokens.create(lab.context(), TokenDraft(role="worker", **fields))
    await lab.tokens.create(lab.context(), TokenDraft(role="worker"))
