r"""Looks up LDAP accounts by Windows-style login names: `bob@example.org` and `EXAMPLE\bob`."""

from strongroom.cluster.features.sign_on.ldap.names import domain_of, normalise_dn
from strongroom.cluster.features.sign_on.ldap.reader import Account, Reader
from strongroom.cluster.features.sign_on.ldap.searches import ANY_ENTRY, Match


async def fetch_by_login_name(reader: Reader, typed: str) -> tuple[str, list[Account]]:
    r"""Look up the name that a person typed at login, and return `(name, matching accounts)`.

    The returned name is normally `typed`. With Active Directory, it may lack the domain:
    `EXAMPLE\bob` becomes `bob` if EXAMPLE is the directory's own domain.
    """
    found = await reader.fetch_by_name(typed)
    if found or reader.settings.preset != "ad" or not {"@", "\\"} & set(typed):
        return typed, found
    name = await _remove_domain(reader, typed.strip())
    found = await reader.fetch_accounts([Match("userPrincipalName", typed.encode())])
    if name and not found:
        # A global catalog also returns the people of subdomains.
        domain = domain_of(reader.settings.base)
        named = await reader.fetch_accounts([Match("sAMAccountName", name.encode())])
        found = [account for account in named if domain_of(account.normal_dn) == domain]
    if len(found) == 1:
        # Another spelling admits nobody whose own name is missing or ambiguous.
        found = await reader.fetch_by_name(found[0].name) if found[0].name else []
    return name or typed, found


async def _remove_domain(reader: Reader, typed: str) -> str:
    r"""Return `bob` for a login name typed as `bob@example.org` or `EXAMPLE\bob`.

    Returns "" if the name belongs to another domain than the one that the cluster searches.
    """
    if "\\" in typed:
        domain, _, name = typed.partition("\\")
    else:
        name, _, domain = typed.rpartition("@")
    own = domain_of(reader.settings.base)
    is_own = domain.lower() == own or own in await _resolve_netbios_name(reader, domain)
    return name if is_own else ""


async def _resolve_netbios_name(reader: Reader, name: str) -> list[str]:
    """Return the DNS names of the Active Directory domains with the NetBIOS name `name`.

    A lookup is needed because a domain's DNS name cannot be derived from its NetBIOS name.
    """
    search = reader.connection.search
    roots = await search("", ANY_ENTRY, ["configurationNamingContext"], subtree=False)
    contexts = [dn for root in roots for dn in root.get_texts("configurationNamingContext")]
    if not name or not contexts:
        return []
    condition = [Match("nETBIOSName", name.encode())]
    found = await search(f"CN=Partitions,{contexts[0]}", [condition], ["nCName"])
    return [
        domain_of(normalise_dn(dn) or "") for entry in found for dn in entry.get_texts("nCName")
    ]
