"""Every field that takes a duration or a count refuses a negative number.

etcd once had such a bug: a negative retention passed unchecked and stopped the server.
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
from tests.unit.control.lab import ControlLab, build_service_draft

pytestmark = pytest.mark.threat("T-16")

PLAIN: dict[type[Body], dict[str, object]] = {
    OnChangeDraft: {"signal": "HUP"},
    HealthDraft: {"process": True},
    ReferenceDraft: {"source": "db", "on_lease_loss": "wipe"},
    ServiceDraft: {"name": "web", "uid": 20_003, "gid": 20_003},
}
"""The fields that make each draft valid, so that only the negative number causes a refusal."""


def list_numeric_fields(draft: type[Body]) -> Iterator[str]:
    """Yield the name of each int or float field of the request body class `draft`."""
    for name, hint in body_fields(draft).items():
        if {int, float} & {hint, *get_args(hint)}:
            yield name


def list_cases() -> list[tuple[type[Body], str]]:
    drafts = (OnChangeDraft, HealthDraft, UpdateDraft, ReferenceDraft, ServiceDraft, VersionTerms)
    return [(draft, name) for draft in drafts for name in list_numeric_fields(draft)]


def test_negative_number_tests_discover_the_numeric_fields_of_requests() -> None:
    found = {f"{draft.__name__}.{name}" for draft, name in list_cases()}
    assert {"UpdateDraft.delay_s", "ServiceDraft.replicas", "VersionTerms.overlap_s"} <= found
    assert len(found) > 20


async def submit_draft(lab: ControlLab, draft: type[Body], **fields: object) -> None:
    """Build a request body of the class `draft` from `fields`, and submit it to the manager.
    Depending on the class, it is sent as part of a secret rotation or of a service creation.
    """
    plain = convert_body({**PLAIN.get(draft, {}), **fields}, draft)
    context = lab.context()
    match plain:
        case VersionTerms():
            await lab.secrets.rotate(context, "db", SecretBytes(b"2"), terms=plain)
        case ServiceDraft():
            await lab.services.create(context, plain)
        case ReferenceDraft():
            await lab.services.create(context, build_service_draft("web", references=(plain,)))
        case HealthDraft():
            await lab.services.create(context, build_service_draft("web", "db", health=plain))
        case UpdateDraft():
            await lab.services.create(context, build_service_draft("web", "db", update=plain))
        case _:
            await lab.services.create(context, build_service_draft("web", "db", on_change=plain))


@pytest.mark.parametrize(("draft", "name"), list_cases())
async def test_negative_number_in_a_request_field_is_refused(
    lab: ControlLab, draft: type[Body], name: str
):
    await lab.create_secret("db")
    with pytest.raises(InvalidRequest):
        await submit_draft(lab, draft, **{name: -1})
    await submit_draft(lab, draft)


@pytest.mark.parametrize("fields", [{"ttl_s": -1}, {"uses": -1}])
async def test_token_with_negative_lifetime_or_uses_is_refused(lab: ControlLab, fields) -> None:
    with pytest.raises(InvalidRequest):
        await lab.tokens.create(lab.context(), TokenDraft(role="worker", **fields))
    await lab.tokens.create(lab.context(), TokenDraft(role="worker"))
