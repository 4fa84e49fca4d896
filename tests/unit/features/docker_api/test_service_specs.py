"""Docker's spec of a service, laid over the present one."""

import json

import pytest

from strongroom.cluster.api.bodies import body_fields, convert_body, decode_body
from strongroom.cluster.features.docker_api.service_specs import changed_spec
from strongroom.cluster.protocol.api.docker import DockerServiceUpdate
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.unit.features.docker_api.present_service import DB, IDS, PRESENT, shown


def changed(spec):
    body = decode_body(json.dumps(spec).encode(), DockerServiceUpdate)
    draft, warnings = changed_spec(PRESENT, body, lambda *key: IDS.get(key))
    return draft.to_json(), warnings


def with_secret(**fields):
    spec = shown()
    spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = [{"SecretName": "new", **fields}]
    return spec


def test_a_spec_that_is_sent_back_changes_no_field():
    assert {name.rstrip("_") for name in body_fields(ServiceDraft)} == {"name", *PRESENT}
    expected = convert_body({**PRESENT, "name": "web"}, ServiceDraft).to_json()
    assert changed(shown()) == (expected, [])


def test_a_swapped_secret_keeps_the_files_protection_and_not_the_pin():
    file = {"Name": "pw", "UID": "0", "GID": "0", "Mode": 0o444}
    draft, warnings = changed(with_secret(File=file))
    assert draft["references"][1] == {**DB, "source": "new", "version": "primary"}
    assert warnings == ["pw has mode 0400 instead of Docker's default 0444"]


def test_an_owner_and_a_mode_that_are_named_are_taken():
    draft, _ = changed(with_secret(File={"Name": "x", "UID": "20005", "Mode": 0o444}))
    assert [draft["references"][1][key] for key in ("uid", "gid", "mode")] == [20_005, None, "0444"]


def test_fields_are_read_in_any_case():
    assert changed({**shown(), "Mode": {"replicated": {"replicas": 0}}})[0]["replicas"] == 0


@pytest.mark.parametrize(
    ("spec", "advice"),
    [
        ({**shown(), "Mode": {"Global": {}}}, "mode cannot be changed"),
        ({**shown(), "Mode": {"GlobalJob": {}}}, "Mode.GlobalJob cannot be set"),
        ({**shown(), "Networks": [{"Target": "n"}]}, "Networks cannot be set"),
        ({**shown(), "TaskTemplate": {}}, "lacks the field `ContainerSpec`"),
        (
            {**shown(), "TaskTemplate": {"ContainerSpec": {"Env": ["A=c4n4ry"]}}},
            "Env cannot be set",
        ),
        ({**shown(), "TaskTemplate": {"ContainerSpec": {"Secrets": [[]]}}}, "not valid"),
        (with_secret(SecretID="9"), "another id"),
        (with_secret(File={"UID": "postgres"}), "is a number"),
    ],
)
def test_what_has_no_meaning_is_refused(spec, advice):
    with pytest.raises(InvalidRequest, match=advice) as refusal:
        changed(spec)
    assert "c4n4ry" not in refusal.value.message


def test_only_a_change_of_files_that_notifies_nobody_gets_a_warning(monkeypatch):
    swapped = with_secret(File={"Name": "pw", "Mode": 0o400})
    assert changed(swapped)[1] == []
    monkeypatch.setitem(PRESENT, "on_change", None)
    assert ["restarted" in warning for warning in changed(swapped)[1]] == [True]
    assert changed({**shown(), "Labels": {}})[1] == []
