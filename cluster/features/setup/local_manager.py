"""The steps of `strongroom setup` that configure, start and unlock this machine's manager."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.credentials import credential_text, pinned_root
from strongroom.cluster.client.output import warn
from strongroom.cluster.features.setup import machine, settings_file, units
from strongroom.cluster.features.setup.choices import Choices
from strongroom.cluster.features.setup.key_keeper import REPLACE_PAGE, KeyKeeper
from strongroom.cluster.features.setup.record import SETTINGS_DIRECTORY, Record, write_public_file
from strongroom.cluster.features.setup.restore import Restore
from strongroom.cluster.features.setup.settings_file import SETTINGS
from strongroom.cluster.host import durable
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.trust_bundle import ProvenCluster
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.addresses import is_own_host
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api import admin
from strongroom.cluster.protocol.fallback_addresses import list_loopback_addresses
from strongroom.cluster.protocol.secret_bytes import SecretBytes

FIRST_OPERATOR: Final = "admin"
ACCOUNT_FILE: Final = Path("/etc/sysusers.d/strongroom.conf")
CREDENTIAL: Final = SETTINGS_DIRECTORY / "unlock-key.cred"
_UNLOCK_SETTINGS: Final = f"""\
# docs/how-to/managers.md#unlock-without-a-person
[Service]
LoadCredentialEncrypted=unlock-key:{CREDENTIAL}
LoadCredential=unlock-key.cred:{CREDENTIAL}
""".encode()
UNLOCK_FILES: Final = {units.UNLOCK_DROP_IN: _UNLOCK_SETTINGS}
NEEDRESTART_FILE: Final = Path("/etc/needrestart/conf.d/strongroom-setup.conf")
_NO_AUTOMATIC_RESTART: Final = rb"""# Written by `strongroom setup`: a restart locks this manager.
$nrconf{override_rc}{qr(^strongroom-manager\.service$)} = 0;
"""
_BY_SYSTEMD: Final = frozenset({"tpm", "host-key", "credential"})
_STARTED: Final = frozenset({State.SERVING, State.WAITING})


def fetch_status(choices: Choices) -> admin.LocalStatus:
    """Return the state of this machine's manager."""
    return admin_socket.send(str(choices.settings.admin_socket), admin.read_local_status())


def list_own_addresses(choices: Choices) -> list[str]:
    """Return the addresses at which a node on this machine can join the local manager.

    The advertised address comes first, then loopback, which still works after the machine's address
    has changed.
    """
    advertised = [choices.settings.join_address]
    return [*advertised, *list_loopback_addresses(advertised)]


class LocalManager:
    """Controls this machine's manager through systemd and the admin socket."""

    def __init__(self, choices: Choices, record: Record) -> None:
        self._choices = choices
        self._record = record
        self._socket = str(choices.settings.admin_socket)
        self.key = KeyKeeper(choices, record)

    def check_machine(self) -> None:
        """Raise Conflict if the manager could not run here."""
        choices, settings = self._choices, self._choices.settings
        listeners = {}
        if not units.is_running(units.MANAGER):
            if machine.is_listening(self._socket):
                raise errors.Conflict(
                    "a manager that systemd did not start runs here; stop it first"
                )
            listeners = {"api_listen": settings.api_listen, "join_listen": settings.join_listen}
        if choices.engine == "etcd" and not settings.seal_file.exists():
            listeners["peer_listen"] = settings.peer_listen
            etcd = settings.etcd or machine.find_program("etcd")
            if etcd is None:
                raise errors.Conflict(
                    "etcd is not installed; see docs/how-to/grow.md#two-more-managers"
                )
            machine.require_only_root_writes(etcd)
        for setting, address in listeners.items():
            machine.require_free(address, setting, SETTINGS)
        if "advertise" in choices.new_settings:
            self._check_new_address(is_port_free="join_listen" in listeners)
        if choices.unlock == "systemd" and not machine.find_program("systemd-creds"):
            raise errors.Conflict(
                "--unlock systemd needs systemd 250 or later; use --unlock person"
            )
        if CREDENTIAL.exists() and not settings.seal_file.exists():
            raise errors.Conflict(
                f"{CREDENTIAL} has the key of an earlier cluster; if you have another copy of that "
                f"key or need none, {durable.advise_erasing(CREDENTIAL, sudo=True)}"
            )
        if self._is_up():
            self._require_chosen_engine()

    def _check_new_address(self, *, is_port_free: bool) -> None:
        settings = self._choices.settings
        if is_port_free:
            machine.require_reachable(settings.advertise, settings.join_listen)
        elif not is_own_host(settings.advertise):
            raise errors.Conflict(
                f"{settings.advertise} is not this machine's address; correct --advertise, or "
                f"behind NAT, set it in {SETTINGS}, replace 127.0.0.1 there with 0.0.0.0, and "
                "restart the manager"
            )

    def require_key(self) -> None:
        """Read the unlock key in advance, so that a missing key does not stop setup halfway.

        If the manager is unlocked, it is asked to verify the key. In a dry run, this method does
        nothing.
        """
        if self._choices.dry_run:
            return
        self.key.get_text()
        if self._is_up() and self._fetch_state() in _STARTED:
            self._unlock()

    def restart_would_lock(self) -> bool:
        """Return whether the manager is running and would need manual unlocking if restarted."""
        if not self._is_up():
            return False
        status = fetch_status(self._choices)
        if not status["unlocks_by_itself"]:
            return True
        return status["state"] in _STARTED and self._is_credential_outdated()

    def write_settings(self) -> None:
        """Write the new settings to manager.toml."""
        units.require_restart(self._record, units.MANAGER)
        settings_file.write(self._choices.new_settings)

    def configure_needrestart(self) -> None:
        """Exempt the manager from automatic restarts, unless it can unlock itself.

        The system tool `needrestart` restarts daemons after package upgrades. The manager would
        then stay locked until a person entered the unlock key.
        """
        if fetch_status(self._choices)["unlocks_by_itself"]:
            NEEDRESTART_FILE.unlink(missing_ok=True)
        else:  # also without needrestart, which an upgrade of the distribution may bring
            write_public_file(NEEDRESTART_FILE, _NO_AUTOMATIC_RESTART)

    def start(self) -> None:
        """Create the manager's system user if necessary, and start the manager's systemd unit."""
        machine.run("systemd-sysusers", ACCOUNT_FILE)
        if self.key.may_have_been_shown and not self._choices.settings.seal_file.exists():
            # A killed run's request could still create the cluster after we call its key void.
            units.require_restart(self._record, units.MANAGER)
        units.start(units.MANAGER, self._record)

    def create_key(self) -> None:
        """Generate an unlock key, and give it to the user before any cluster depends on it."""
        request = admin.generate_unlock_key(engine=self._choices.engine)
        self.key.hand_over(admin_socket.send(self._socket, request)["unlock_key"])

    def create_cluster(self) -> None:
        """Create the cluster with the new unlock key, and wait until it serves."""
        body = admin.InitRequest(
            unlock_key=self.key.get_text(),
            engine=self._choices.engine,
            trust_domain="strongroom.internal",
            operator=FIRST_OPERATOR,
            csr=make_csr(new_key()),  # unused: the context gets its own, in a repeatable step
        ).over(self._choices.lifetimes)
        try:
            admin_socket.send(self._socket, admin.create_cluster(body=body))
        except errors.AlreadyExists:
            if self._fetch_state() == State.EMPTY:  # otherwise by the request of a killed run
                raise
        self.wait_until_started()

    def restore_cluster(self, restore: Restore) -> None:
        """Restore the cluster from a backup, and wait until it serves."""
        restore.run(self._socket, self._choices.engine, FIRST_OPERATOR, self.key.get_text())
        self.wait_until_started()

    def join_cluster(self, join_token: SecretBytes) -> None:
        """Join this manager to an existing cluster, or resume an interrupted join."""
        if self._fetch_state() == State.LOCKED:
            with suppress(errors.Conflict):  # the join is not complete
                self._unlock()
        body = admin.JoinRequest(
            managers=self._choices.join_addresses,
            token=credential_text(join_token, "join token"),
            unlock_key=self.key.get_text(),
        )
        if self._fetch_state() in {State.EMPTY, State.LOCKED}:
            try:
                list(admin_socket.steps(self._socket, admin.join_cluster(body=body)))
            except errors.TokenRefused as error:
                error.add_note(
                    "if it is a worker's token, run `sudo strongroom setup --remove`, then join "
                    "without --role and the unlock flags"
                )
                raise
        self.wait_until_started()

    def wait_until_started(self) -> None:
        """Unlock the manager if necessary, and wait until it serves or awaits others' upgrade."""
        machine.wait_until(self._has_started, self._explain_state)
        self._require_chosen_engine()

    def _require_chosen_engine(self) -> None:
        cluster = fetch_status(self._choices).get("cluster")
        if cluster and self._choices.engine not in {"", cluster["engine"]["kind"]}:
            raise errors.Conflict(
                "this cluster already runs on another engine; leave out --engine, and see "
                "docs/how-to/managers.md#move-from-sqlite-to-etcd"
            )

    def require_cluster_of(self, join_token: SecretBytes) -> None:
        """Raise Conflict unless `join_token` was issued by the local manager's cluster."""
        try:
            ProvenCluster.prove(list_own_addresses(self._choices), pinned_root(join_token))
        except errors.PermissionDenied:
            raise errors.Conflict(
                "this machine is a manager of another cluster; to delete that one, see "
                "docs/how-to/install.md#uninstall"
            ) from None

    def give_key_to_systemd(self) -> None:
        """Store the unlock key as a systemd credential, and test it by restarting the manager."""
        self.require_key()
        words = ("systemd-creds", "encrypt", "--name=unlock-key", "-", "-")
        sealed = machine.run(*words, stdin=self.key.get_text())
        units.require_restart(self._record, units.MANAGER)
        durable.replace_and_erase(CREDENTIAL, f"{sealed}\n".encode())
        units.install(units.find_outdated(UNLOCK_FILES, self._record), self._record)
        units.start(units.MANAGER, self._record)
        self.wait_until_started()

    def renew_credential(self) -> None:
        """Replace systemd's stored copy of the unlock key, if that copy is outdated.

        An outdated key would leave the manager locked after a reboot.
        """
        if self._is_credential_outdated():
            self.give_key_to_systemd()

    def stop_loading_credential(self) -> None:
        """Stop systemd from passing the unlock key to the manager, by removing a drop-in file.

        With that file in place, the manager would fail to start once the stored key is unusable.
        """
        units.require_restart(self._record, units.MANAGER)
        units.remove_file(units.UNLOCK_DROP_IN, self._record)

    def delete_credential(self) -> None:
        """Delete systemd's stored copy of the unlock key.

        The user must first supply the key, to prove that another copy exists. Raises Conflict if
        the manager is still configured to unlock itself.
        """
        if fetch_status(self._choices)["unlocks_by_itself"]:
            raise errors.Conflict(
                "a setting of yours still unlocks the manager; see `systemctl cat "
                f"{units.MANAGER}` and {SETTINGS}, remove it, and restart the manager"
            )
        self.require_key()
        durable.erase(CREDENTIAL)
        warn(
            "flash memory or a snapshot can keep the erased credential; if no TPM protected it, "
            f"replace the key: {REPLACE_PAGE}"
        )

    def _is_up(self) -> bool:
        return machine.is_listening(self._socket)

    def _fetch_state(self) -> str:
        return fetch_status(self._choices)["state"]

    def _unlock(self) -> None:
        key_text, file = self.key.get_text(), self._choices.unlock_key_file
        try:
            self._send_key(key_text)
        except errors.PermissionDenied as error:
            if file is not None and file.exists():
                error.add_note(f"setup has read {file}; name a valid key with --unlock-key-file")
            raise

    def _is_credential_outdated(self) -> bool:
        """Return whether systemd supplies the manager with an unlock key that no longer works."""
        source = fetch_status(self._choices)["unlocking"]["by"]
        if source not in _BY_SYSTEMD or not CREDENTIAL.exists():
            return False
        words = ("systemd-creds", "decrypt", "--name=unlock-key", CREDENTIAL, "-")
        try:
            self._send_key(machine.run(*words))
        except errors.Conflict, errors.InvalidRequest, errors.PermissionDenied:
            warn(f"{CREDENTIAL} is outdated: systemd cannot unlock the manager with it")
            return True
        return False

    def _send_key(self, key_text: str) -> None:
        body = admin.UnlockRequest(unlock_key=key_text)
        # The first line means that the key was right; later ones wait for other managers.
        next(admin_socket.steps(self._socket, admin.unlock_manager(body=body)), None)

    def _has_started(self) -> bool:
        status = fetch_status(self._choices)
        reason = status["not_unlocked_because"]
        if reason and not self._is_credential_outdated():
            raise errors.Locked(
                f"the manager cannot unlock itself: {reason}; see "
                "docs/how-to/managers.md#unlock-without-a-person"
            )
        if reason or (status["state"] == State.LOCKED and not status["unlocks_by_itself"]):
            self._unlock()
        if obstacle := status.get("not_upgraded_because"):
            raise errors.StorageFull(f"{obstacle}; then run setup again")
        return status["ready"] or status["state"] == State.WAITING

    def _explain_state(self) -> str:
        status = fetch_status(self._choices)
        if "peers" in self._choices.new_settings:
            return "the manager has no majority; go on with the next manager, and check --manager"
        return (
            f"the manager does not serve: {status['step'] or status['reason']}; unlock any other "
            f"managers, and see `sudo journalctl -u {units.MANAGER}`"
        )
