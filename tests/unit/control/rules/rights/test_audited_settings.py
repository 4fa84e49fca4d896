"""Every field of a record is either shown in the audit log, or excluded here for a reason."""

import pytest

from strongroom.cluster.control.rules.rights.audited_settings import PART, SETTINGS
from strongroom.cluster.store.records.codec import RECORD_TYPES
from strongroom.cluster.store.records.secrets import SecretVersion
from strongroom.cluster.store.records.services import SecretReference
from tests.harness.documentation.declared_fields import list_fields

EXCLUDED_KINDS = {
    "holds a value, a key or a digest": "secret-value exposed-value root-key request",
    "is the audit log's own": "audit-stream audit-checkpoint audit-summary",
    "is a node's report, or a count": "node-status task-status failed-logins",
    "follows from listed settings": "task task-history rollout-step",
    "is described by the entry's `detail`": "receipt delivery departure",
}
_ABOUT_THE_ENTRY = {"id", "name", "created_at", "updated_at", "created_by", "request_id"}
"""The entry's object, time, caller and request id say the same as these fields."""
EXCLUDED_FIELDS = {
    "holds a key, a secret value, or something derived from one": {
        "AuthorityRecord": "private_key",
        "ClusterRecord": "unlock_verifier former_authorities backed_up_keys",
        "Directory": "reader_password",
        "JoinTokenRecord": "digest",
        "ManagerRecord": "pending root_key_share",
        "NameRecord": "owner",
        "NodeRecord": "join",
        "OperatorRecord": "enrolment taken",
        "RecoveryKeyRecord": "proof_key",
        "RotationRecord": "size public_key",
        "SecretRecord": "last_import",
        "SecretVersion": "mark misses size public_key",
        "SignOnRecord": "client_secret",
    },
    "is shown by `record_changes` itself, or through a property": {
        "ImageSignatureRecord": "withdrawn_at",
        "JoinTokenRecord": "expires_at",
        "NodeRecord": "revoked_at",
        "OperatorRecord": "removed_at",
        "SecretRecord": "versions",
        "SecretVersion": "number state destroyed expires_at retire_at exposed_at revoked",
        "SigningKeyRecord": "removed_at",
    },
    "never changes, or repeats what the entry says": {
        "AuthorityRecord": "role certificate anchor step_since",
        "ClusterRecord": "cluster_id trust_domain format node_ttl_s operator_ttl_s manager_ttl_s "
        "return_grace_s lease_s",
        "ConfigRecord": "versions",
        "HookRecord": "added_at",
        "ImageSignatureRecord": "format names signed_at withdrawn_by",
        "ManagerRecord": "joined_at peer_address",
        "NodeRecord": "availability_by public_keys is_evicted",
        "OperatorRecord": "claim",
        "RecoveryKeyRecord": "public_key",
        "RolloutRecord": "what secret_id version service_id spec_number started_at started_by",
        "RotationRecord": "secret_id previous started_at started_by",
        "SecretVersion": "exposed_by",
        "ServiceRecord": "previous_spec",
        "SigningKeyRecord": "public_key algorithm",
    },
    "is the managers' bookkeeping or report, and no lasting setting": {
        "ClusterRecord": "incarnation_counter incarnation_unique previous_incarnation alive_at "
        "outages first_version root_key_at root_key_since root_key_fresh "
        "longer_certificates_end_at inherited_until",
        "Directory": "failure doubts warnings",
        "JoinTokenRecord": "creator",
        "ManagerRecord": "renewed_in backup unlocked_by unlock_keys source_key_id hook_files",
        "NameRecord": "taken_by former_labels",
        "NodeRecord": "renewed_in",
        "OperatorRecord": "renewed_in tenure",
        "RolloutRecord": "targets finished_at superseded_by reason policy before_version "
        "before_spec_number held_specs canary_passed rested_since back_spec_number steps "
        "patience_s changes_files causes is_rollback",
        "RotationRecord": "attempts next_try_at rollout finished_at login exposed_at is_overruled",
        "RotationSchedule": "next_at",
        "SecretRecord": "next_number other_passwords other_passwords_tested_at keep_is_default",
        "SecretVersion": "warned left_turn taken_back has_failed leaked leaked_digest "
        "generated_as outlasted_turn",
        "ServiceRecord": "spec_number previous_result kept_spec_number is_restored",
        "ServiceSpec": "own_ids",
    },
}


def list_excluded(struct):
    names = (fields.get(struct.__name__, "") for fields in EXCLUDED_FIELDS.values())
    return set(" ".join(names).split())


def test_every_kind_of_record_is_either_compared_or_excluded() -> None:
    unlisted = {kind.value for kind, record in RECORD_TYPES.items() if record not in SETTINGS}
    assert unlisted == set(" ".join(EXCLUDED_KINDS.values()).split())


@pytest.mark.threat("T-224")
@pytest.mark.parametrize("struct", [*SETTINGS, SecretVersion], ids=lambda struct: struct.__name__)
def test_every_field_of_a_compared_record_is_either_listed_or_excluded(struct) -> None:
    fields = set(struct.__struct_fields__)
    listed = {setting.field for setting in SETTINGS.get(struct, ())}
    excluded = list_excluded(struct)
    assert fields - listed - excluded - _ABOUT_THE_ENTRY == set(), "see audited_settings.py"
    assert listed & excluded == set()
    assert excluded - fields == set()


def test_every_part_of_a_record_has_settings_of_its_own() -> None:
    for struct, settings in SETTINGS.items():
        parts = {f".{setting.field}" for setting in settings if setting.flag == PART}
        inner = {
            declared.struct.cls
            for declared in list_fields(struct, "")
            if declared.path.rpartition(".")[0] in parts
        }
        assert len(inner) == len(parts)
        assert inner <= SETTINGS.keys()


def test_secret_reference_has_no_option_that_the_audit_log_does_not_know() -> None:
    """A new option belongs into `_format_reference`, and then here."""
    known = "secret_id source target uid gid mode version on_lease_loss lease_s previous config"
    assert " ".join(SecretReference.__struct_fields__) == known
