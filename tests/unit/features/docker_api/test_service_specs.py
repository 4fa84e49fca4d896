"""Tests how a service update from a Docker client is merged into the stored spec."""

import json

import pytest

from strongroom.cluster.api.bodies import body_fields, convert_body, decode_body
from strongroom.cluster.features.docker_api.service_specs import changed_spec
from strongroom.cluster.protocol.api.docker import DockerServiceUpdate
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.unit.features.docker_api.present_service import DB, IDS, PRESENT, build_docker_spec


def apply_update(spec):
    body = decode_body(json.dumps(spec).encode(), DockerServiceUpdate)
    draft, warnings = changed_spec(PRESENT, body, lambda *key: IDS.get(key))
    return draft.to_json(), warnings


def build_spec_with_secret(**fields):
    spec = build_docker_spec()
    spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = [{"SecretName": "new", **fields}]
    return spec


def test_resubmitting_an_unmodified_service_spec_changes_no_field():
    assert {name.rstrip("_") for name in body_fields(ServiceDraft)} == {"name", *PRESENT}
    expected = convert_body({**PRESENT, "name": "web"}, ServiceDraft).to_json()
    assert apply_update(build_docker_spec()) == (expected, [])


def test_secret_that_replaces_another_in_a_service_inherits_the_file_permissions():
    file = {"Name": "pw", "UID": "0", "GID": "0", "Mode": 0o444}
    draft, warnings = apply_update(build_spec_with_secret(File=file))
    assert draft["references"][1] == {**DB, "source": "new", "version": "primary"}
    assert warnings == ["pw has mode 0400 instead of Docker's default 0444"]


def test_explicit_file_owner_and_mode_are_applied():
    draft, _ = apply_update(
        build_spec_with_secret(File={"Name": "x", "UID": "20005", "Mode": 0o444})
    )
    assert [draft["references"][1][key] for key in ("uid", "gid", "mode")] == [20_005, None, "0444"]


def test_docker_field_names_are_case_insensitive():
    assert (
        apply_update({**build_docker_spec(), "Mode": {"replicated": {"replicas": 0}}})[0][
            "replicas"
        ]
        == 0
    )


@pytest.mark.parametrize(
    ("spec", "advice"),
    [
        ({**build_docker_spec(), "Mode": {"Global": {}}}, "mode cannot be changed"),
        ({**build_docker_spec(), "Mode": {"GlobalJob": {}}}, "Mode.GlobalJob cannot be set"),
        ({**build_docker_spec(), "Networks": [{"Target": "n"}]}, "Networks cannot be set"),
        ({**build_docker_spec(), "TaskTemplate": {}}, "lacks the field `ContainerSpec`"),
        (
            {**build_docker_spec(), "TaskTemplate": {"ContainerSpec": {"Env": ["A=c4n4ry"]}}},
            "Env cannot be set",
        ),
        (
            {**build_docker_spec(), "TaskTemplate": {"ContainerSpec": {"Secrets": [[]]}}},
            "not valid",
        ),
        (build_spec_with_secret(SecretID="9"), "another id"),
        (build_spec_with_secret(File={"UID": "postgres"}), "is a number"),
    ],
)
def test_unsupported_or_invalid_docker_fields_are_refused(spec, advice):
    with pytest.raises(InvalidRequest, match=advice) as refusal:
        apply_update(spec)
    assert "c4n4ry" not in refusal.value.message


def test_replacing_a_secret_in_a_service_warns_if_the_service_has_no_reload_action(monkeypatch):
    swapped = build_spec_with_secret(File={"Name": "pw", "Mode": 0o400})
    assert apply_update(swapped)[1] == []
    monkeypatch.setitem(PRESENT, "on_change", None)
    assert ["restarted" in warning for warning in apply_update(swapped)[1]] == [True]
    assert apply_update({**build_docker_spec(), "Labels": {}})[1] == []
