"""Finds the compose service, such as a database, to which a client's password logs in. Pure.

Passwords can be equal by accident. So two equal passwords count as one credential only if the
client names the server as its host, and the two services do not name different users.

A database that shares an `env_file` with its client also receives the client's variables. The
database then has the password under several names, such as POSTGRES_PASSWORD and DATABASE_URL.
`_Evidence` decides which of these variables configures the database itself.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple
from urllib.parse import unquote

from strongroom.cluster.features.adopt import project
from strongroom.cluster.features.adopt.credentials import Credential
from strongroom.cluster.features.adopt.images import find_convention, repository_of
from strongroom.cluster.features.adopt.moves import WORD_FIELDS

_PASSWORD: Final = re.compile(r"(?i)(HOST_)?(PASSWORD|PASSWD|PASS|PWD?|AUTH)$")
_HOST: Final = r"(?i)\w*(HOST(NAME|S)?|SERVER|ADDR(ESS)?|UR[LI]|ENDPOINT)"
_USER: Final = r"(?i)USER(_?NAME)?"
_URL: Final = re.compile(
    r"://(?:(?P<user>[^\s:/@]*)(?::(?P<password>[^\s/]*))?@)?(?P<host>[\w.-]+)"
)
_HOST_OPTION: Final = re.compile(r"(?i)\b(?:host|server|data source)=([\w.-]+)")
_USER_OPTION: Final = re.compile(r"(?i)\b(?:user|username|user id|uid)=([\w.-]+)")


class _Evidence(NamedTuple):
    """The evidence that a client logs in with a particular credential of a server."""

    has_same_user: bool
    is_read_by_image: bool
    is_no_login: bool
    """Whether the variable sets the server's password, instead of using it to log in.

    This is true for POSTGRES_PASSWORD, and false for a DATABASE_URL that points to the server.
    """


class Servers:
    """An index of a compose project's credentials, by the host names of their services."""

    def __init__(self, configuration: project.Tree, credentials: Iterable[Credential]) -> None:
        self._services = project.mapping(configuration, "services")
        self._hosts = {
            name: _host_names(name, project.mapping(service))
            for name, service in self._services.items()
        }
        self._credentials = defaultdict(list)
        for credential in credentials:
            for host in self._hosts[credential.service]:
                self._credentials[host, credential.value].append(credential)

    def find_account(self, client: Credential, *, at_itself: bool = False) -> list[Credential]:
        """Find where a server sets the password that `client` uses to log in.

        For example, the password in an application's DATABASE_URL leads to the database's
        POSTGRES_PASSWORD. The result is empty if no server matches.

        By default, all services except the client's are searched. With `at_itself`, only the
        client's own service is searched, such as a database that has both variables. That mode is
        for callers that no longer know the real values. So it needs further evidence, such as an
        equal user name.
        """
        hosts, users = _find_login(project.mapping(self._services, client.service), client)
        fitting = defaultdict(list)
        for host in sorted(hosts):
            for server in self._credentials.get((host, client.value), ()):
                is_wanted = (server.service == client.service) == at_itself
                if is_wanted and (evidence := self._judge(server, users)) is not None:
                    fitting[evidence].append(server)
        best = max(fitting, default=None)
        if best is None or (at_itself and not (best.has_same_user or best.is_read_by_image)):
            return []
        found = fitting[best]
        accounts = {(server.service, *sorted(self._find_login(server)[1])) for server in found}
        if not best.is_no_login and len(accounts) == 1:
            # Logins of one account are one credential. All clients choose the same one of them.
            return [min(found, key=lambda server: (not _PASSWORD.search(server.key), server.key))]
        return found

    def _judge(self, server: Credential, users: set[str]) -> _Evidence | None:
        """Rate how well a server's password matches a client that logs in as one of `users`.

        `server` is that password. Returns None if it is known to belong to a user outside `users`.
        """
        service = project.mapping(self._services, server.service)
        hosts, login_users = self._find_login(server)
        is_login = bool(hosts & self._hosts[server.service])
        accounts = login_users if is_login else _find_accounts(service, server.key)
        if users and accounts and users.isdisjoint(accounts):
            return None
        image = str(service.get("image"))
        is_read = (
            server.key in WORD_FIELDS
            or server.key.lower().partition("_")[0] in re.split(r"\W", repository_of(image))
            or find_convention(image, server.key) is not None
        )
        return _Evidence(bool(users & accounts), is_read, not is_login)

    def _find_login(self, credential: Credential) -> tuple[set[str], set[str]]:
        return _find_login(project.mapping(self._services, credential.service), credential)


def _find_login(service: project.Tree, credential: Credential) -> tuple[set[str], set[str]]:
    """Return the host names and user names with which `service` uses `credential`."""
    key = credential.key
    text = project.environment_of(service).get(key) or " ".join(
        project.words_of(service, key) or ()
    )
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


def _find_accounts(service: project.Tree, key: str) -> set[str]:
    """Return the user names that go with the password variable `key`. Empty if unknown."""
    if users := _read_siblings(service, key, _USER):
        return users
    if key == "POSTGRES_PASSWORD":
        return {"postgres"}
    return {"root"} if "_ROOT_" in key else set()


def _read_siblings(service: project.Tree, key: str, ending: str) -> set[str]:
    """Return the values of variables related to `key`, such as DB_HOST for DB_PASSWORD.

    A related name has the same prefix as `key`. The rest of the name must match the regular
    expression `ending`.
    """
    prefix = _PASSWORD.sub("", key)
    return {
        value
        for name, value in project.environment_of(service).items()
        if value and prefix and name.startswith(prefix)
        if re.fullmatch(ending, name.removeprefix(prefix))
    }


def _host_names(name: str, service: project.Tree) -> set[str]:
    fields = {"container_name", "hostname", "aliases"}
    return {name, *(text for path, text in project.walk_texts(service) if path[-1] in fields)}
