"""Requests that an older manager could not handle are refused until the upgrade is finished.

Each call of `require_storable` or `require_format` in an operation has a row in `ROWS`: the store
format that it needs, and a request that reaches it.
"""

import ast
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import strongroom.cluster
from strongroom.cluster.backup.creating import RecoveryKeys
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.backup.schedule_status import record_status
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.image_signatures import ImageSignatures
from strongroom.cluster.control.operations.keys import RootKey, UnlockKeys
from strongroom.cluster.control.operations.leftovers import Leftovers
from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.operations.restrictions import Restrictions
from strongroom.cluster.control.operations.scheduled import Scheduled
from strongroom.cluster.control.operations.services import ServiceIds
from strongroom.cluster.control.operations.signing_keys import SigningKeys
from strongroom.cluster.control.operations.signing_policies import SigningPolicies
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.rules import formats
from strongroom.cluster.features.backup_schedule.schedule import Schedule, ScheduledBackups
from strongroom.cluster.features.imports.manager.operations import Imports
from strongroom.cluster.features.sign_on.ldap.operations import DirectorySignOn
from strongroom.cluster.features.sign_on.operations import SignOn
from strongroom.cluster.protocol.api.authorities import AuthorityUpdate
from strongroom.cluster.protocol.api.directory import DirectoryDraft
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.projects import ProjectDraft
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.api.restrictions import RestrictionChange
from strongroom.cluster.protocol.api.rights import LeftoverChoice
from strongroom.cluster.protocol.api.rotations import RotationDraft
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.services import ServiceIdsChange
from strongroom.cluster.protocol.api.signing import (
    SignatureDraft,
    SigningKeyDraft,
    SigningPolicyUpdate,
)
from strongroom.cluster.protocol.api.teams import TeamDraft
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, BackupStatus, SignOnRecord
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.harness.fakes.hooks import CredentialIssuer
from tests.unit.control.lab import MANAGER, ControlLab

CLUSTER = Path(strongroom.cluster.__file__).parent
GUARDS = ("require_format", "require_storable")
VALUE = SecretBytes(b"value")
IN_ZONE = "node.labels.zone == a"


async def create_recovery_key(lab: ControlLab) -> None:
    key = RecoveryKey.generate(lab.entropy)
    draft = RecoveryKeyDraft(public_key=key.public_key, proof_key=key.proof_key.reveal())
    await RecoveryKeys(lab.requests).create(lab.context(), draft)


async def create_template(lab: ControlLab, content: bytes) -> None:
    await lab.configs.create(lab.context(), "app", {}, SecretBytes(content), is_template=True)


async def reserve_node(lab: ControlLab) -> None:
    await lab.join("n1")
    await Restrictions(lab.requests).reserve(lab.context(), "n1", RestrictionChange(add=["a=b"]))


async def confine_secret(lab: ControlLab) -> None:
    await lab.create_secret("db")
    await Restrictions(lab.requests).confine(lab.context(), "db", RestrictionChange(add=[IN_ZONE]))


async def generate(lab: ControlLab, **draft: object) -> None:
    await lab.create_secret("db")
    rotations = Scheduled(lab.requests, lab.entropy, CredentialIssuer())
    await rotations.start(lab.context(), "db", RotationDraft(**draft))


async def add_signing_key(lab: ControlLab) -> None:
    key = Ed25519PrivateKey.generate().public_key()
    text = key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    await SigningKeys(lab.requests).add(lab.context(), SigningKeyDraft(public_key=text))


async def create_project(lab: ControlLab, **limits: object) -> None:
    draft = ProjectDraft(name="shop", label={"project": "shop"}, **limits)
    await Projects(lab.requests).create(lab.context(), draft)


async def record_backup_status(lab: ControlLab) -> None:
    """Try to save a backup's status in a store whose format is too old for it. `record_status` only
    logs the resulting `Conflict`, so capture that exception and raise it for the test to check.
    """
    refusals = []

    async def admit(*arguments: object) -> None:
        try:
            await lab.requests.admit(*arguments)
        except Conflict as refusal:
            refusals.append(refusal)
            raise

    requests = SimpleNamespace(admit=admit)
    assert not await record_status(requests, lab.holder().principal, MANAGER, BackupStatus(60.0))
    raise refusals[0]


async def back_up_by_schedule(lab: ControlLab) -> None:
    """Start a scheduled backup by calling the scheduler's private `_back_up` method, to test that
    it refuses a store whose format is too old. The public method `attempt` checks the format too,
    and would stop before reaching it.
    """
    schedule = Schedule(60.0, Path("unused"), 1, (), "first", Path("unused"))
    backups = ScheduledBackups(schedule, None, lab.requests, lab.holder().principal, MANAGER)
    await backups._back_up(schedule)


async def set_directory(lab: ControlLab, **settings: object) -> None:
    draft = DirectoryDraft(
        urls=["ldaps://127.0.0.1:1"], preset="openldap", base="dc=example", reader="cn=reader",
        reader_password="password", **settings,
    )  # fmt: skip
    sign_on = SignOn(lab.requests, lab.issuer)
    await DirectorySignOn(lab.requests, lab.issuer, sign_on).set(lab.context(), draft)


async def set_provider(lab: ControlLab, **settings: object) -> None:
    record = SignOnRecord(
        id=SIGN_ON_ID, issuer="https://127.0.0.1:1", client_id="strongroom", name_claim="sub",
        groups_claim="groups", ttl_s=3_600.0, **settings,
    )  # fmt: skip
    await SignOn(lab.requests, lab.issuer).store(lab.context(), record)


ROWS: dict[str, tuple[int, Callable[[ControlLab], Awaitable[object]]]] = {
    "backup/creating.py RecoveryKeys.create": (2, create_recovery_key),
    "backup/schedule_status.py record_status": (2, record_backup_status),
    "control/operations/authorities.py Authorities.rotate": (
        2,
        lambda lab: Authorities(lab.requests, lab.entropy).rotate(lab.context(), "workload"),
    ),
    "control/operations/authorities.py Authorities.update": (
        6,
        lambda lab: Authorities(lab.requests, lab.entropy).update(
            lab.context(), AuthorityUpdate(service_ttl_s=60)
        ),
    ),
    "control/operations/new_root.py replace_root": (
        2,
        lambda lab: Authorities(lab.requests, lab.entropy).rotate(lab.context(), "root"),
    ),
    "control/operations/configs.py Configs.create": (2, lambda lab: create_template(lab, b"x")),
    "control/operations/configs.py Configs.create 2": (
        3,
        lambda lab: create_template(lab, b'{{ secret "db" | base64 }}'),
    ),
    "control/operations/image_signatures.py ImageSignatures.add": (
        3,
        lambda lab: ImageSignatures(lab.requests).add(lab.context(), SignatureDraft(document="")),
    ),
    "control/operations/keys.py RootKey.rotate": (
        2,
        lambda lab: RootKey(lab.requests).rotate(lab.context()),
    ),
    "control/operations/keys.py UnlockKeys._change": (
        2,
        lambda lab: UnlockKeys(lab.requests).remove(lab.context(), "first"),
    ),
    "control/operations/leftovers.py Leftovers.accept": (
        3,
        lambda lab: Leftovers(lab.requests).accept(lab.context(), LeftoverChoice(operator="dan")),
    ),
    "control/operations/operators.py Operators.add": (
        2,
        lambda lab: lab.operators.add(lab.context(), OperatorDraft(name="eve", role="member")),
    ),
    "control/operations/restrictions.py _reserve": (3, reserve_node),
    "control/operations/restrictions.py _confine": (3, confine_secret),
    "control/operations/scheduled.py Scheduled._check_format": (
        3,
        lambda lab: generate(lab, generator="ssh-ed25519"),
    ),
    "control/operations/scheduled.py Scheduled._check_format 2": (
        2,
        lambda lab: generate(lab, generator="{b:32}"),
    ),
    "control/operations/scheduled.py Scheduled._decide_start": (
        3,
        lambda lab: generate(lab, overlap_s=60.0),
    ),
    "control/operations/secrets.py Secrets.decide_creation": (
        3,
        lambda lab: lab.secrets.create(lab.context(), "db", {}, VALUE, confine=[IN_ZONE]),
    ),
    "control/operations/secrets.py with_terms": (
        3,
        lambda lab: lab.secrets.create(
            lab.context(), "db", {}, VALUE, VersionTerms(owner_decides=True)
        ),
    ),
    "control/operations/services.py ServiceIds.change": (
        2,
        lambda lab: ServiceIds(lab.requests).change(
            lab.context(), ServiceIdsChange(first=30_000, last=40_000)
        ),
    ),
    "control/operations/signing_keys.py SigningKeys.add": (3, add_signing_key),
    "control/operations/signing_policies.py _apply_change": (
        3,
        lambda lab: SigningPolicies(lab.requests).update(
            lab.context(), "service", "web", SigningPolicyUpdate(add=["red"])
        ),
    ),
    "control/operations/teams.py Teams.create": (
        2,
        lambda lab: Teams(lab.requests).create(lab.context(), TeamDraft(name="red")),
    ),
    "control/operations/projects.py Projects.create": (2, create_project),
    "control/operations/projects.py _changed_project": (
        3,
        lambda lab: create_project(lab, closed=True),
    ),
    "control/operations/tokens.py Tokens.create": (2, lambda lab: lab.create_token(drained=True)),
    "control/operations/tokens.py Tokens.create 2": (
        3,
        lambda lab: lab.create_token(reserved_for=["a=b"]),
    ),
    "control/rules/services/user_ids.py _account": (
        2,
        lambda lab: lab.create_service("web", account="postgres"),
    ),
    "features/backup_schedule/schedule.py ScheduledBackups._create_and_delete_old": (
        2,
        back_up_by_schedule,
    ),
    "features/imports/manager/operations.py Imports._require_marks": (
        3,
        lambda lab: Imports(lab.requests, lab.secrets).compare(lab.context(), []),
    ),
    "features/sign_on/ldap/operations.py DirectorySignOn.set": (3, set_directory),
    "features/sign_on/ldap/operations.py DirectorySignOn.set 2": (
        4,
        lambda lab: set_directory(lab, full_schema=True),
    ),
    "features/sign_on/operations.py SignOn.store": (2, set_provider),
    "features/sign_on/operations.py SignOn.store 2": (
        3,
        lambda lab: set_provider(lab, scopes=("groups",)),
    ),
}
"""One test case per format check, keyed by file and function. A second check adds " 2"."""


def list_functions(path: Path) -> Iterator[tuple[str, ast.AST]]:
    for node in ast.parse(path.read_text()).body:
        if isinstance(node, ast.ClassDef):
            yield from ((f"{node.name}.{getattr(item, 'name', '')}", item) for item in node.body)
        else:
            yield getattr(node, "name", ""), node


def is_guard(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func).endswith(GUARDS)


@pytest.fixture(scope="module")
def guards() -> dict[str, tuple[str, int]]:
    """The file and line of every check in the product's source that the store format is new enough
    for a feature. Each key names the file and function, as in `ROWS`, the table of test cases.
    """
    found = {}
    for path in CLUSTER.rglob("*.py"):
        if str(path) != formats.__file__ and any(guard in path.read_text() for guard in GUARDS):
            for function, tree in list_functions(path):
                name = f"{path.relative_to(CLUSTER)} {function}"
                lines = sorted(node.lineno for node in ast.walk(tree) if is_guard(node))
                for number, line in enumerate(lines, 1):
                    found[name if number == 1 else f"{name} {number}"] = (str(path), line)
    return found


@pytest.fixture
async def stores(tmp_path: Path, seed: int, row: str) -> AsyncIterator[StoreFixture]:
    """A test store whose format is one version older than the feature in the test case `row`
    requires.
    """
    async with open_sqlite_store(tmp_path, seed, ROWS[row][0] - 1) as lab:
        yield lab


@pytest.mark.parametrize("row", ROWS)
async def test_each_store_format_check_refuses_a_store_that_is_one_version_too_old(
    lab: ControlLab, guards: dict[str, tuple[str, int]], row: str
) -> None:
    needed, request = ROWS[row]
    with pytest.raises(Conflict) as refused:
        await request(lab)
    *frames, (guard, _) = traceback.walk_tb(refused.tb)
    caller, line = [entry for entry in frames if entry[0].f_globals is not vars(formats)][-1]
    assert (caller.f_code.co_filename, line) == guards.get(row), "something else has refused it"
    assert guard.f_locals["needed"] == needed


def test_each_format_check_has_a_test_case(guards: dict[str, tuple[str, int]]) -> None:
    assert guards.keys() == ROWS.keys()
