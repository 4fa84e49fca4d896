"""Tests parsing SPIFFE ids, and checking that a server's certificate belongs to a manager."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId, manager_identity

MANAGER = "spiffe://lab.test/manager/m1"


@pytest.mark.parametrize("kind", list(Kind))
def test_spiffe_id_round_trips_through_string(kind: Kind) -> None:
    identity = SpiffeId("lab.test", kind, "Subject-1.x_y")
    assert SpiffeId.parse(str(identity)) == identity


@pytest.mark.parametrize(
    "uri",
    [
        "",
        "spiffe://",
        "spiffe://lab.test",
        "spiffe://lab.test/node",
        "spiffe://lab.test/node/",
        "spiffe://lab.test/node/a/b",
        "spiffe://lab.test//node/a",
        "spiffe://lab.test/node/a?x=y",
        "spiffe://lab.test/node/a#b",
        "spiffe://lab.test/node/%61",
        "spiffe://lab.test/node/..",
        "spiffe://lab.test/node/a..b",
        "spiffe://lab.test/node/a\n",
        "spiffe://lab.test/node/é",
        "spiffe://lab.test/Node/a",
        "spiffe://Lab.test/node/a",
        "spiffe://lab..test/node/a",
        "spiffe://lab.test:7443/node/a",
        "spiffe://user@lab.test/node/a",
        "spiffe:/lab.test/node/a",
        "http://lab.test/node/a",
        "SPIFFE://lab.test/node/a",
        " spiffe://lab.test/node/a",
        "spiffe://lab.test/node/" + "a" * 65,
    ],
)
def test_malformed_spiffe_id_is_refused(uri: str) -> None:
    with pytest.raises(InvalidRequest):
        SpiffeId.parse(uri)


@pytest.mark.parametrize(("domain", "subject"), [("", "a"), ("-x", "a"), ("x/y", "a"), ("x", "")])
def test_spiffe_id_with_invalid_domain_or_subject_is_refused(domain: str, subject: str) -> None:
    with pytest.raises(InvalidRequest):
        SpiffeId(domain, Kind.NODE, subject)


def build_certificate(*uris: str) -> dict[str, object]:
    return {"subjectAltName": (("DNS", "m1"), *(("URI", uri) for uri in uris))}


def test_manager_identity_is_read_from_certificate_uri() -> None:
    named = manager_identity(build_certificate(MANAGER), "lab.test")
    assert named == SpiffeId("lab.test", Kind.MANAGER, "m1")


@pytest.mark.parametrize(
    "shown",
    [
        None,
        {},
        {"subjectAltName": ()},
        {"subjectAltName": "spiffe://lab.test/manager/m1"},
        build_certificate(),
        build_certificate(MANAGER, MANAGER),
        build_certificate("spiffe://lab.test/node/m1"),
        build_certificate("spiffe://lab.test.evil.test/manager/m1"),
        build_certificate("spiffe://evil.test/manager/m1"),
        build_certificate("https://lab.test/manager/m1"),
        build_certificate("spiffe://lab.test/manager/m1/.."),
    ],
    ids=str,
)
def test_server_certificate_must_have_exactly_one_manager_id_in_the_trust_domain(
    shown: dict[str, object] | None,
) -> None:
    with pytest.raises(PermissionDenied):
        manager_identity(shown, "lab.test")
