"""What each command does when it runs twice in a row. A new command needs an entry here.

Each scenario runs on one cluster, from top to bottom. A `Row` is a command that runs twice, and
whose second run is checked. A plain command line or a function runs once, as setup. The first
run of a `Row` must say in the audit log what it changed; `audit_trail.py` has the exemptions.
"""

from tests.harness.repetition import steps
from tests.harness.repetition.rows import ActsAgain, Refused, Unchanged

_WEB = (steps.add_node, "secret create db value", "service create web --secret db --global")
_SLOWLY = "--update-parallelism 1 --update-delay 1h --detach"
_RESTORE = "backup restore saved --engine etcd --unlock-key-file unlock.key {here}"
_NEW_VALUE = ("secret rotate",)
_RENEW = ("operator renew",)
_CACHE_HOOK = 'type="redis"\naddress="localhost"\nuser="a"\naccount="b"\nsecret="c"'
_HAS_CLUSTER = "already belongs to a cluster|has been initialised"

SIMULATED = {
    "secrets": (
        *_WEB,
        steps.install_hook,
        Refused("secret create key value", "already a secret", advice=_NEW_VALUE),
        Refused("secret create made --generate", "already a secret", advice=_NEW_VALUE),
        steps.write_file("next", "another value"),
        Unchanged("secret rotate db next"),
        ActsAgain("secret rollback db"),
        Refused("secret rollback db --to 1", "already primary"),
        Unchanged("secret label db a=b c=d"),
        Unchanged("secret label db --remove a"),
        Unchanged("secret update db --keep 9 --overlap 10m --owner-decides"),
        Unchanged("secret update db --confine 'node.name == n1' --yes"),
        Refused("secret update db --confine-rm 'node.name == n1' --yes", "not confined"),
        Unchanged("secret update key --generate password --rotate-every 30d --hook party"),
        ActsAgain("secret rotate key --generate"),
        Unchanged("secret update key --rotate-every-rm --hook-rm"),
        steps.write_file("cache.toml", _CACHE_HOOK),
        Unchanged("hook add cache.toml --untested {here}"),
        Refused("hook rm cache {here}", "no hook 'cache' is stored", advice=("hook ls",)),
        Unchanged("secret update key --expires 2099-01-01T00:00:00Z"),
        ActsAgain("secret update key --expires 30d"),  # it counts from now
        Unchanged("secret prune db --keep 0"),
        Refused("secret rm made", "no secret"),
        steps.write_file("app.env", "PASSWORD=one\nURL=postgres://app:tiger@db/app\n"),
        Unchanged("secret import app.env --service shop --templates"),
        steps.write_file("app.env", "PASSWORD=two\nURL=postgres://app:lily@db/app\n"),
        Unchanged("secret import app.env --service shop --templates --rotate"),
        Refused("config create site value", "already a config"),
        Unchanged("config label site a=b"),
        Refused("config rm site", "no config"),
    ),
    "services": (
        *_WEB,
        steps.add_node,
        "config create site value",
        Refused("service create shop --secret db", "is taken", advice=("service update",)),
        Unchanged("service update shop --config-add site --constraint-add 'node.name == n1'"),
        Unchanged("service update shop --secret-rm db --secret-add source=db,target=password"),
        Unchanged("service update shop --label-add a=b --placement-pref-add spread=node.labels.a"),
        Unchanged("service update shop --label-rm a --constraint-rm 'node.name == n1'"),
        Refused("service update shop --secret-rm db", "no reference to secret"),
        Refused("service update shop --config-rm site", "no reference to config"),
        ActsAgain("service rollback shop"),
        ActsAgain("service update shop --rollback"),
        Refused("service rm shop", "no service"),
        Refused("service names --give-up shop", "no name", advice=("service names",)),
        Unchanged("service ids 20000-49999"),
        Unchanged("compose up --service wiki --node n1 --secret db wiki"),
        Unchanged("compose down --service wiki --node n1 wiki"),
        f"service update web --config-add site {_SLOWLY}",
        steps.remember_output("rollout", "rollout ls -q"),
        Refused("rollout pause {rollout}", "is paused"),
        Refused("rollout resume {rollout} --detach", "is running"),
        Refused("rollout rollback {rollout}", "is rolled_back"),
    ),
    "machines": (
        *_WEB,
        "secret update db --generate password --rotate-every 30d",
        steps.add_node,
        Unchanged("node update n1 --label-add a=b --label-add c=d"),
        Unchanged("node update n1 --label-rm a"),
        Unchanged("node update n2 --reserve team=shop --yes"),
        Refused("node update n2 --reserve-rm team=shop --yes", "not reserved"),
        Unchanged("node drain n2"),
        Unchanged("node activate n2"),
        ActsAgain("node trust n2"),
        Unchanged("node evict n2 --rotate"),
        Refused("node rm n1 --force", "no node"),
        ActsAgain("token create --role worker"),
        steps.remember_output("token", "token ls -q"),
        Refused("token rm {token}", "no .*token"),
        Refused("token create --role manager --output m2.token", "m2.token exists"),
        steps.restart_manager,
        Unchanged("unlock --key-file unlock.key {here}"),
        steps.start_empty_manager,
        Refused(
            "join --manager {join} --token-file m2.token --unlock-key-file unlock.key {here}",
            _HAS_CLUSTER,
        ),
        Refused("manager rm m2", "no such manager"),
    ),
    "people": (
        Refused("operator add bob --role admin", "already an operator", advice=("operator add",)),
        ActsAgain("operator add bob --again"),
        Refused("operator add eve --role admin --output eve.token", "eve.token exists"),
        Refused(
            "operator enrol --manager {join} --token-file eve.token --context eve",
            "context eve exists",
            advice=("context rm",),
        ),
        "operator add eve --again --output again.token",
        Refused(
            "operator enrol --again --token-file again.token --context eve",
            "token is not accepted",
            code=3,
            advice=("operator add", "token create"),
            writes="strongroom/pending/eve.pem",  # the key for the next attempt
        ),
        ActsAgain("operator renew admin {here}"),
        Unchanged("context use eve"),
        "operator add friend --role admin",
        "context use default",
        # Each export signs its own copies of the authorities.
        Unchanged("context export --docker bundle", writes="bundle/ca.pem"),
        Refused("operator rm eve", "no operator"),
        Unchanged("operator accept eve"),
        Refused("context rm eve", "no context"),
        "operator add carol --role member",
        Refused("team create shop --grant team=shop:use", "already a team"),
        Unchanged("team update shop --member carol:view --group dev --grant tier=web:view"),
        Unchanged("team update shop --member-rm carol --group-rm dev --grant-rm tier=web"),
        Refused("team rm shop", "no team"),
        Refused("project create shop --label team=shop", "already a project"),
        Unchanged("project update shop --max-secrets 5"),
        Refused("project rm shop", "no project"),
    ),
    "images": (
        steps.create_signing_key,
        "secret create db value",
        "service create web --secret db --replicas 0 --detach",
        "operator add rita --role member --output rita.token",
        "operator enrol --manager {join} --token-file rita.token --context rita",
        "team create release --member rita",
        Unchanged("operator signing-key add signing.pub --context rita"),
        Unchanged("image sign --ssh-key signing {image} --context rita"),
        Unchanged("image add signature --context rita"),
        Unchanged("secret update db --signed-by release --yes"),
        Unchanged("service update web --signed-by release --yes"),
        Unchanged("service update web --signed-by-rm release --yes"),
        Refused("image withdraw {image} --yes", "no such signature"),
        Refused("operator signing-key rm {fingerprint}", "no .*key"),
    ),
    "keys": (
        ActsAgain("key rotate"),
        Unchanged("key rotate --root"),  # soon after the first
        ActsAgain("key rotate --root --again"),
        Refused("key unlock add bob --output bob.key", "bob.key exists"),
        Refused(
            "key unlock add eve --output -", "eve has an unlock key", advice=("key unlock rotate",)
        ),
        Refused("key unlock rotate bob --output next.key", "next.key exists"),
        Refused("key unlock rm bob", "no unlock key"),
        Unchanged("ca update --service-ttl 20s"),
        ActsAgain("ca rotate workload"),
        Refused("audit checkpoint --output checkpoint", "checkpoint exists"),
        Refused("audit export entries", "entries exists"),
    ),
    "backups": (
        *_WEB,
        "secret create session --generate password --rotate-every 30d",
        "service create shop --secret session",
        ActsAgain("backup key create --output -"),
        Refused("backup key create --output recovery.key", "recovery.key exists"),
        steps.remember_output("key", "backup key ls -q"),
        Refused("backup key rm {key}", "no .*key"),
        ActsAgain("backup create ."),
        Refused("backup create saved", "saved exists"),
        Refused(
            "backup export saved --unlock-key-file unlock.key --output values",
            "not an empty directory",
        ),
        "secret rotate db --generate password",
        "secret rotate session --generate",
        steps.erase_manager,
        Refused(_RESTORE, _HAS_CLUSTER, advice=_RENEW),
        "context use restored",
        steps.wait,
        Unchanged("backup lost --resume"),
        Refused(
            "node admit n1", "admitted already", advice=("node trust", "strongroom-agent trust")
        ),
        steps.wait,
        Unchanged("backup lost --rotate"),
        Unchanged("backup lost --discard-all"),
        steps.remember_output("right", "backup rights ls -q"),
        Refused("backup rights admit {right}", "no right"),
        steps.remember_output("right", "backup rights ls -q"),
        Refused("backup rights discard {right}", "no right"),
        steps.stop_node,
        steps.erase_manager,
        Refused(f"{_RESTORE} --context drill", _HAS_CLUSTER, advice=_RENEW),
        steps.erase_manager,
        Refused(f"{_RESTORE} --new-authorities --new-unlock-key-file new.key", "new.key exists"),
    ),
    "founding": (
        "context rm default",
        steps.erase_manager,
        Refused(
            "init --engine etcd --unlock-key-file first.key {here}", _HAS_CLUSTER, advice=_RENEW
        ),
        "context rm default",
        "operator renew admin {here}",  # as advised
        Unchanged("upgrade finish", is_idle=True),
    ),
}

ON_PROCESSES = {
    "engines": (
        Refused("store migrate --to etcd {here}", "on etcd already"),
        Unchanged("store recover-space {here}", is_idle=True),
        steps.lose_quorum,
        Refused(
            "store recover-quorum --yes {here}", "the quorum is not lost", advice=("manager rm",)
        ),
    ),
    "agents": (
        "token create --role worker --output join.token",
        Unchanged("strongroom-agent join --manager {join} --name n9 --data-dir n9 < join.token"),
        "node trust n9 --output trust.token",
        Refused(
            "strongroom-agent trust --data-dir n9 < trust.token",
            "token is not accepted",
            code=3,
            advice=("node trust",),
            writes="n9/trust/pending-request.json",  # the key for the next attempt
        ),
    ),
    "sign-on": (
        steps.start_directory,
        Unchanged("sign-on set {directory}"),
        steps.remember_login,
        ActsAgain("operator login --manager {login} --user bob --context bob < bob.password"),
        "operator rm bob",
        Refused("operator admit bob", "admitted already", advice=("operator login",)),
        Refused("sign-on rm", "no identity provider", advice=("operator add", "sign-on set")),
    ),
    "class": (
        Unchanged("lab class add alice --file class.key"),
        steps.start_board,
        Unchanged("lab class join {board} bob --student student.key"),
        Unchanged("lab class board results --file class.key"),
        Unchanged("lab class ctfd flags.csv --file class.key"),
    ),
}
"""The scenarios that cannot be simulated: they need a real engine, server or separate process."""

ELSEWHERE = {
    "compose adopt": (
        "processes/e2e/test_adopt.py",
        "test_compose_adopt_delivers_passwords_as_secrets_and_is_idempotent",
    ),
    "lab bundle": (
        "processes/e2e/test_lab.py",
        "test_lab_runs_from_its_offline_archive_without_a_network",
    ),
    "lab reset": (
        "processes/e2e/test_lab.py",
        "test_reset_cleans_up_a_killed_lab_and_keeps_unrelated_files",
    ),
    "setup": (
        "systems/other_software/test_setup.py",
        "test_installing_and_uninstalling_with_setup_are_both_idempotent",
    ),
}
"""The commands that need compose, a lab or a booted machine, with the test that runs each twice."""

KEEP_RUNNING = {
    "dev", "lab", "lab class page", "lab shell", "lab task", "manager run", "ui",
    "strongroom-agent exec", "strongroom-agent run", "strongroom-agent spiffe",
}  # fmt: skip
"""The long-running commands (servers and shells), for which a second run is only a restart."""

CHANGE_NOTHING = {
    "audit archives", "audit query", "audit tail", "audit verify",
    "backup key ls", "backup ls", "backup rights ls", "backup verify",
    "ca ls", "completion", "compose metadata", "config inspect", "config ls",
    "context ls", "context show", "doctor", "events", "hook ls", "hook test",
    "image check", "image ls", "image policies", "key unlock ls", "key unlock verify",
    "manager ls",
    "node exposure", "node inspect", "node ls",
    "operator leftovers", "operator ls", "operator signing-key ls", "project ls",
    "rollout inspect", "rollout ls", "rollout wait",
    "secret access", "secret inspect", "secret ls", "secret rotation", "secret versions",
    "secret where", "service inspect", "service logs", "service ls", "service ps",
    "sign-on show", "sign-on test", "status", "team inspect", "team ls", "token ls",
    "strongroom-agent doctor", "strongroom-agent export", "strongroom-agent get",
    "strongroom-agent ls",
}  # fmt: skip
"""The commands that only read."""
