"""How sign-on treats locked, inactive and expired accounts of OpenLDAP."""

import subprocess

import pytest

from strongroom.cluster.features.sign_on.ldap.states import reasons
from tests.harness.servers.directory import PEOPLE, SUFFIX, find_program, make_password
from tests.servers.features.sign_on.ldap.states.outcomes import (
    DAY_S,
    DISABLED,
    EXPIRED,
    INACTIVE,
    LOCKED_OUT,
    PASSWORD_EXPIRED,
    USABLE,
    Outcome,
    format_days_from_now,
    guess_passwords,
    observe_account,
    start_real_time_cluster,
)

BOB, POLICY = f"uid=bob,{PEOPLE}", f"cn=usual,{SUFFIX}"
DATABASE = f'ppolicy_default "{POLICY}"\nlastbind on\n'
OLD_PASSWORD = {"pwdChangedTime": format_days_from_now(-100)}
IDLE = {"pwdLastSuccess": format_days_from_now(-201)}
STALE_SHADOW = {"shadowLastChange": 15_000, "shadowMax": 90}
LOCK = "pwdAccountLockedTime"
STATES = {
    # name: the account's values, the policy's values, the outcome
    "ended": ({"pwdEndTime": format_days_from_now(-1)}, {}, EXPIRED),
    "ended in another zone": (
        {"pwdEndTime": f"{format_days_from_now(0.3)[:10]}+1200"},
        {},
        EXPIRED,
    ),
    "not started": ({"pwdStartTime": format_days_from_now(1)}, {}, Outcome(reasons.NOT_YET_VALID)),
    "valid": (
        {"pwdStartTime": format_days_from_now(-1), "pwdEndTime": format_days_from_now(1)},
        {},
        USABLE,
    ),
    "locked by an admin": ({LOCK: "00000101000000Z"}, {}, DISABLED),
    "lockout over": ({LOCK: format_days_from_now(-2)}, {}, USABLE),
    "lockout without end": (
        {LOCK: format_days_from_now(-2)},
        {"pwdLockoutDuration": 0},
        LOCKED_OUT,
    ),
    "delayed": ({"pwdAccountTmpLockoutEnd": format_days_from_now(1)}, {}, LOCKED_OUT),
    "idle": (IDLE, {}, INACTIVE),
    "idle by its own policy": (IDLE | {"pwdPolicySubentry": POLICY}, {}, INACTIVE),
    "idle without lockout": (IDLE, {"pwdLockout": "FALSE"}, USABLE),
    "old password": (OLD_PASSWORD, {}, PASSWORD_EXPIRED),
    "grace": (OLD_PASSWORD, {"pwdGraceAuthNLimit": 2}, USABLE),
    "grace used": (
        OLD_PASSWORD | {"pwdGraceUseTime": format_days_from_now(-1)},
        {"pwdGraceAuthNLimit": 1},
        PASSWORD_EXPIRED,
    ),
    "grace over": (OLD_PASSWORD, {"pwdGraceAuthNLimit": 2, "pwdGraceExpiry": 9}, PASSWORD_EXPIRED),
    "must change": (OLD_PASSWORD | {"pwdReset": "TRUE"}, {"pwdMustChange": "TRUE"}, USABLE),
    "shadow expired": ({"shadowExpire": 1}, {}, EXPIRED._replace(binds=True)),
    "shadow password old": (STALE_SHADOW | {"shadowExpire": -1}, {}, USABLE),
    "shadow inactive": (STALE_SHADOW | {"shadowInactive": 7}, {}, INACTIVE._replace(binds=True)),
}


def set_attributes(server, dn, values):
    """Set attributes of the LDAP entry `dn`, even those that normally only the server writes."""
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
async def cluster(slapd, tmp_path, seed):
    slapd.restart(access=DATABASE)
    add_policy(
        slapd,
        POLICY,
        f"pwdLockout: TRUE\npwdMaxFailure: 3\npwdLockoutDuration: {DAY_S}\n"
        f"pwdMaxAge: {90 * DAY_S}\npwdMaxIdle: {200 * DAY_S}\n",
    )
    slapd.change(slapd.add_person("bob"), "add", "objectClass", "shadowAccount")
    async with start_real_time_cluster(slapd, tmp_path, seed) as cluster:
        yield cluster


@pytest.fixture
async def login(cluster):
    return await cluster.login("bob")


@pytest.mark.threat("T-161")
@pytest.mark.parametrize("state", STATES)
async def test_login_certificate_is_revoked_only_if_ldap_account_is_disabled_expired_or_inactive(
    cluster, slapd, login, state
):
    account, policy, expected = STATES[state]
    set_attributes(slapd, BOB, account)
    set_attributes(slapd, POLICY, policy)
    assert await observe_account(cluster, login) == expected


async def test_ldap_lockout_after_wrong_passwords_does_not_revoke_an_existing_login(
    cluster, slapd, login
):
    guess_passwords(slapd, BOB)
    assert await observe_account(cluster, login) == LOCKED_OUT


async def test_idle_time_of_user_who_never_logged_in_counts_from_the_last_password_change(
    cluster, slapd
):
    set_attributes(slapd, POLICY, {"pwdMaxAge": 0})
    set_attributes(slapd, BOB, {"pwdChangedTime": format_days_from_now(-201)})
    assert (await cluster.look_up("bob"))["refusal"] == reasons.INACTIVE
    assert not slapd.accepts(BOB, make_password("bob"))


@pytest.mark.parametrize("clue", ["assigned", "configuration"])
async def test_idle_user_keeps_access_while_the_applicable_ldap_password_policy_is_unknown(
    cluster, slapd, login, clue
):
    add_policy(slapd, f"cn=lax,{SUFFIX}")
    set_attributes(slapd, BOB, IDLE)
    assert "for bob: the reader cannot tell the default policy" in (await cluster.run_check())[0]
    assert cluster.get_access(login) is not None
    if clue == "assigned":
        set_attributes(slapd, slapd.reader, {"pwdPolicySubentry": f"cn=lax,{SUFFIX}"})
    else:
        rule = "access to attrs=entry,olcPPolicyDefault by users read"
        slapd.restart(settings=f"database config\n{rule}", access=DATABASE)
    assert await observe_account(cluster, login) == INACTIVE


@pytest.mark.threat("T-162")
@pytest.mark.parametrize(
    ("hidden", "right"),
    [("pwdEndTime", "none"), ("shadowExpire", "search"), ("pwdMaxIdle", "none")],
)
async def test_unreadable_account_status_attribute_is_reported_and_user_keeps_access(
    cluster, slapd, login, hidden, right
):
    set_attributes(slapd, BOB, {"shadowExpire": 99_999})
    assert await cluster.run_check() == []
    slapd.restart(access=f"{DATABASE}access to attrs={hidden} by * {right}")
    doubt = f"the reader cannot read {hidden}"
    assert f"for bob: {doubt};" in (await cluster.run_check())[0]
    assert await observe_account(cluster, login) == USABLE._replace(doubt=doubt)


async def test_unreadable_default_password_policy_is_reported(cluster, slapd, login):
    slapd.restart(access=f'{DATABASE}access to dn.base="{POLICY}" by * none')
    assert "for bob: the reader sees no password policy" in (await cluster.run_check())[0]
    assert cluster.get_access(login) is not None


async def test_server_without_password_policies_causes_no_warning(slapd, tmp_path, seed):
    slapd.stop()
    settings = slapd.directory / "slapd.conf"
    lines = settings.read_text().splitlines(keepends=True)
    settings.write_text("".join(line for line in lines if not line.endswith(" ppolicy\n")))
    slapd.start()
    slapd.add_person("bob")
    async with start_real_time_cluster(slapd, tmp_path, seed) as cluster:
        assert await observe_account(cluster, await cluster.login("bob")) == USABLE
