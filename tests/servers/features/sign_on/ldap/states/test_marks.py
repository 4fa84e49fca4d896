"""Boundary values of the LDAP attributes that expire or lock an account. No server runs."""

import pytest

from strongroom.cluster.features.sign_on.ldap.searches import Entry, SearchFailed
from strongroom.cluster.features.sign_on.ldap.states.marks import why_ended

NOW_S = 20_000 * 86_400  # 2024-10-04, midnight


def has_ended(values):
    attributes = {name.lower(): [str(value).encode()] for name, value in values.items()}
    return bool(why_ended(Entry("uid=bob", attributes), NOW_S))


@pytest.mark.parametrize(
    ("attribute", "ended", "usable"),
    [
        ("shadowExpire", 20_000, 20_001),
        ("shadowExpire", 1, 0),
        ("krbPrincipalExpiration", "20241004000000Z", "20241004000001Z"),
        ("krbPrincipalExpiration", "19700101000001Z", "19700101000000Z"),
        ("pwdEndTime", "2024100401,5+0130", "2024100401.6+0130"),
        ("pwdEndTime", "20241003235960Z", "99991231235959-12"),
        ("pwdAccountLockedTime", "000001010000Z", "20200101000000Z"),
        ("nsAccountLock", "TRUE", "false"),
    ],
)
def test_ldap_account_counts_as_disabled_as_soon_as_it_expires_or_is_permanently_locked(
    attribute, ended, usable
):
    assert has_ended({attribute: ended}) is True
    assert has_ended({attribute: usable}) is False


@pytest.mark.parametrize(
    "change",
    [{"shadowLastChange": 0}, {"shadowMax": -1}, {"shadowInactive": -1}, {"shadowInactive": 10}],
)
def test_account_counts_as_inactive_only_if_all_three_shadow_ageing_attributes_are_set(change):
    values = {"shadowLastChange": 19_900, "shadowMax": 90, "shadowInactive": 9}
    assert has_ended(values) is True
    assert has_ended(values | change) is False


@pytest.mark.parametrize("values", [{"shadowExpire": "soon"}, {"pwdEndTime": "20241304000000Z"}])
def test_ldap_search_fails_if_an_expiry_attribute_is_malformed(values):
    with pytest.raises(SearchFailed, match=f"{next(iter(values))} is not a"):
        has_ended(values)
