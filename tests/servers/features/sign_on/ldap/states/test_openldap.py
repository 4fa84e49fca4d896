"""Each state of an account in slapd, compared with a real bind."""

import subprocess

import pytest

from strongroom.cluster.features.sign_on.ldap.states import reasons
from tests.harness.servers.directory import PEOPLE, SUFFIX, find_program, password_of
from tests.servers.features.sign_on.ldap.states.outcomes import (
    DAY_S,
    DISABLED,
    EXPIRED,
    INACTIVE,
    LOCKED_OUT,
    PASSWORD_EXPIRED,
    USABLE,
    Outcome,
    guess_passwords,
    in_days,
    observe,
    present_scene,
)

BOB, POLICY = f"uid=bob,{PEOPLE}", f"cn=usual,{SUFFIX}"
DATABASE = f'ppolicy_default "{POLICY}"\nlastbind on\n'
OLD_PASSWORD = {"pwdChangedTime": in_days(-100)}
IDLE = {"pwdLastSuccess": in_days(-201)}
STALE_SHADOW = {"shadowLastChange": 15_000, "shadowMax": 90}
LOCK = "pwdAccountLockedTime"
STATES = {
    # name: the account's values, the policy's values, the outcome
    "ended": ({"pwdEndTime": in_days(-1)}, {}, EXPIRED),
    "ended in another zone": ({"pwdEndTime": f"{in_days(0.3)[:10]}+1200"}, {}, EXPIRED),
    "not started": ({"pwdStartTime": in_days(1)}, {}, Outcome(reasons.NOT_YET_VALID)),
    "valid": ({"pwdStartTime": in_days(-1), "pwdEndTime": in_days(1)}, {}, USABLE),
    "locked by an admin": ({LOCK: "00000101000000Z"}, {}, DISABLED),
    "lockout over": ({LOCK: in_days(-2)}, {}, USABLE),
    "lockout without end": ({LOCK: in_days(-2)}, {"pwdLockoutDuration": 0}, LOCKED_OUT),
    "delayed": ({"pwdAccountTmpLockoutEnd": in_days(1)}, {}, LOCKED_OUT),
    "idle": (IDLE, {}, INACTIVE),
    "idle by its own policy": (IDLE | {"pwdPolicySubentry": POLICY}, {}, INACTIVE),
    "idle without lockout": (IDLE, {"pwdLockout": "FALSE"}, USABLE),
    "old password": (OLD_PASSWORD, {}, PASSWORD_EXPIRED),
    "grace": (OLD_PASSWORD, {"pwdGraceAuthNLimit": 2}, USABLE),
    "grace used": (
        OLD_PASSWORD | {"pwdGraceUseTime": in_days(-1)},
        {"pwdGraceAuthNLimit": 1},
        PASSWORD_EXPIRED,
    ),
    "grace over": (OLD_PASSWORD, {"pwdGraceAuthNLimit": 2, "pwdGraceExpiry": 9}, PASSWORD_EXPIRED),
    "must change": (OLD_PASSWORD | {"pwdReset": "TRUE"}, {"pwdMustChange": "TRUE"}, USABLE),
    "shadow expired": ({"shadowExpire": 1}, {}, EXPIRED._replace(binds=True)),
    "shadow password old": (STALE_SHADOW | {"shadowExpire": -1}, {}, USABLE),
    "shadow inactive": (STALE_SHADOW | {"shadowInactive": 7}, {}, INACTIVE._replace(binds=True)),
}


def overwrite(server, dn, values):
    """Set attributes, also those that only the server writes."""
    if not values:
        return
    changes = "".join(f"replace: {name}\n{name}: {value}\n-\n" for name, value in values.items())
    ldif = f"dn: {dn}\nchangetype: modify\n{changes}"
    if "pwdLastSuccess" not in values:
        assert server.tool("ldapmodify", "-e", "relax", stdin=ldif).returncode == 0
        return
    # This one can only be set offline, where `lastmod` would replace the entry's UUID.
    settings = server.directory / "offline.conf"
    settings.write_text((server.directory / "slapd.conf").read_text() + "lastmod off\n")
    words = [find_program("slapd"), "-T", "modify", "-f", settings]
    server.stop()
    subprocess.run(words, input=ldif, text=True, check=True, timeout=60)
    server.start()


def add_policy(server, dn, rules=""):
    classes = "objectClass: device\nobjectClass: pwdPolicy"
    server.apply(f"dn: {dn}\n{classes}\npwdAttribute: userPassword\n{rules}")


@pytest.fixture
async def scene(slapd, tmp_path, seed):
    slapd.restart(access=DATABASE)
    add_policy(
        slapd,
        POLICY,
        f"pwdLockout: TRUE\npwdMaxFailure: 3\npwdLockoutDuration: {DAY_S}\n"
        f"pwdMaxAge: {90 * DAY_S}\npwdMaxIdle: {200 * DAY_S}\n",
    )
    slapd.change(slapd.add_person("bob"), "add", "objectClass", "shadowAccount")
    async with present_scene(slapd, tmp_path, seed) as scene:
        yield scene


@pytest.fixture
async def login(scene):
    return await scene.login("bob")


@pytest.mark.threat("T-161")
@pytest.mark.parametrize("state", STATES)
async def test_only_an_ended_account_loses_its_certificate(scene, slapd, login, state):
    account, policy, expected = STATES[state]
    overwrite(slapd, BOB, account)
    overwrite(slapd, POLICY, policy)
    assert await observe(scene, login) == expected


async def test_wrong_passwords_end_no_certificate(scene, slapd, login):
    guess_passwords(slapd, BOB)
    assert await observe(scene, login) == LOCKED_OUT


async def test_before_the_first_login_idleness_counts_from_the_password(scene, slapd):
    overwrite(slapd, POLICY, {"pwdMaxAge": 0})
    overwrite(slapd, BOB, {"pwdChangedTime": in_days(-201)})
    assert (await scene.test("bob"))["refusal"] == reasons.INACTIVE
    assert not slapd.accepts(BOB, password_of("bob"))


@pytest.mark.parametrize("clue", ["assigned", "configuration"])
async def test_an_unknown_default_policy_ends_nothing_until_it_is_known(scene, slapd, login, clue):
    add_policy(slapd, f"cn=lax,{SUFFIX}")
    overwrite(slapd, BOB, IDLE)
    assert "for bob: the reader cannot tell the default policy" in (await scene.check())[0]
    assert scene.access(login) is not None
    if clue == "assigned":
        overwrite(slapd, slapd.reader, {"pwdPolicySubentry": f"cn=lax,{SUFFIX}"})
    else:
        rule = "access to attrs=entry,olcPPolicyDefault by users read"
        slapd.restart(settings=f"database config\n{rule}", access=DATABASE)
    assert await observe(scene, login) == INACTIVE


@pytest.mark.threat("T-162")
@pytest.mark.parametrize(
    ("hidden", "right"),
    [("pwdEndTime", "none"), ("shadowExpire", "search"), ("pwdMaxIdle", "none")],
)
async def test_a_hidden_attribute_is_named_and_ends_nothing(scene, slapd, login, hidden, right):
    overwrite(slapd, BOB, {"shadowExpire": 99_999})
    assert await scene.check() == []
    slapd.restart(access=f"{DATABASE}access to attrs={hidden} by * {right}")
    doubt = f"the reader cannot read {hidden}"
    assert f"for bob: {doubt};" in (await scene.check())[0]
    assert await observe(scene, login) == USABLE._replace(doubt=doubt)


async def test_a_hidden_default_policy_is_reported(scene, slapd, login):
    slapd.restart(access=f'{DATABASE}access to dn.base="{POLICY}" by * none')
    assert "for bob: the reader sees no password policy" in (await scene.check())[0]
    assert scene.access(login) is not None


async def test_a_server_without_password_policies_hides_nothing(slapd, tmp_path, seed):
    slapd.stop()
    settings = slapd.directory / "slapd.conf"
    lines = settings.read_text().splitlines(keepends=True)
    settings.write_text("".join(line for line in lines if not line.endswith(" ppolicy\n")))
    slapd.start()
    slapd.add_person("bob")
    async with present_scene(slapd, tmp_path, seed) as scene:
        assert await observe(scene, await scene.login("bob")) == USABLE
