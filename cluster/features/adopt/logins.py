"""Finds the service at which a password logs in. Pure.

Passwords can be equal by accident. A client's password is a server's only if the client also names
that server as its host, and no other user than the server does.
"""

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import unquote

from strongroom.cluster.features.adopt.credentials import Credential
from strongroom.cluster.features.adopt.project import (
    Tree,
    environment_of,
    mapping,
    walk_texts,
    words_of,
)

_PASSWORD: Final = re.compile(r"(?i)(HOST_)?(PASSWORD|PASSWD|PASS|PWD?|AUTH)$")
_HOST: Final = r"(?i)\w*(HOST(NAME|S)?|SERVER|ADDR(ESS)?|UR[LI]|ENDPOINT)"
_USER: Final = r"(?i)USER(_?NAME)?"
_URL: Final = re.compile(
    r"://(?:(?P<user>[^\s:/@]*)(?::(?P<password>[^\s/]*))?@)?(?P<host>[\w.-]+)"
)
_HOST_OPTION: Final = re.compile(r"(?i)\b(?:host|server|data source)=([\w.-]+)")
_USER_OPTION: Final = re.compile(r"(?i)\b(?:user|username|user id|uid)=([\w.-]+)")


def find_server_credentials(
    configuration: Tree, client: Credential, credentials: Sequence[Credential]
) -> list[Credential]:
    """Return the credentials of other services that the client logs in with."""
    services = mapping(configuration, "services")
    hosts, users = _find_login(mapping(services, client.service), client)
    found = []
    for server in credentials:
        if server.value != client.value or server.service == client.service:
            continue
        service = mapping(services, server.service)
        accounts = _find_accounts(service, server.key)
        is_other_user = users and accounts and users.isdisjoint(accounts)
        if hosts & _host_names(server.service, service) and not is_other_user:
            found.append(server)
    return found


def _find_login(service: Tree, credential: Credential) -> tuple[set[str], set[str]]:
    """Return the hosts and the users that the service names together with the password."""
    key = credential.key
    text = environment_of(service).get(key) or " ".join(words_of(service, key) or ())
    urls = [
        url
        for url in _URL.finditer(text)
        if url["password"] and credential.value in {url["password"], unquote(url["password"])}
    ]
    if urls:
        return {url["host"] for url in urls}, {unquote(url["user"]) for url in urls} - {""}
    addresses = _read_siblings(service, key.replace("_ROOT_", "_"), _HOST)
    hosts = {address.partition(":")[0] for address in addresses if "://" not in address}
    hosts.update(url["host"] for address in (text, *addresses) for url in _URL.finditer(address))
    hosts.update(_HOST_OPTION.findall(text))
    return hosts, {*_find_accounts(service, key), *_USER_OPTION.findall(text)}


def _find_accounts(service: Tree, key: str) -> set[str]:
    """Return the users whose password a variable is; none if they are not known."""
    if users := _read_siblings(service, key, _USER):
        return users
    if key == "POSTGRES_PASSWORD":
        return {"postgres"}
    return {"root"} if "_ROOT_" in key else set()


def _read_siblings(service: Tree, key: str, ending: str) -> set[str]:
    """Return the values of variables such as DB_HOST, for DB_PASSWORD."""
    prefix = _PASSWORD.sub("", key)
    return {
        value
        for name, value in environment_of(service).items()
        if value and prefix and name.startswith(prefix)
        if re.fullmatch(ending, name.removeprefix(prefix))
    }


def _host_names(name: str, service: Tree) -> set[str]:
    fields = {"container_name", "hostname", "aliases"}
    return {name, *(text for path, text in walk_texts(service) if path[-1] in fields)}
