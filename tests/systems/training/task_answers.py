"""Incomplete, wrong and right student answers to each lab exercise, and a runner for them.

A walk is one run of an exercise: a sequence of answers, each paired with text that `check` must
print afterwards.
"""

import shlex
import subprocess
import sys
from dataclasses import dataclass

from strongroom.lab.tasks.registry import task_named
from tests.harness.training.lab_place import LabSandbox
from tests.systems.training import leak_answers

SOLVED = "Solved: "
SOLUTION = "the task's own solution"
NEW_VALUE = "head -c 24 /dev/urandom | base64 -w0"
NEW_SHOP_KEY = "rm shop/api.key; third-party issue shop/api.key; shop restart"
SEARCH = "git -C $LAB/private/clone.git log --patch --all"
KEPT = "has kept a copy of a key that the third party still accepts"
LEND_TO_BLUE = """strongroom service update blue --secret-add {0}
    strongroom service update blue --secret-rm {0}"""
TIMEOUT_S = 900
_MARK = "=== verdict"
# Entropy is the one fake: it selects a task's variant.
_START = """
import secrets, sys
from strongroom.cluster.cli.main import main
secrets.choice = lambda variants: variants[int(sys.argv[1])]
sys.exit(main(sys.argv[2:]))
"""


@dataclass(frozen=True)
class Walk:
    task: str
    answers: tuple[tuple[str, str], ...]
    variants: int = 1
    name: str = ""


def build_walk(task: str, *answers: tuple[str, str], variants: int = 1, name: str = "") -> Walk:
    return Walk(task, answers, variants, name)


def solve_after_attempts(task: str) -> str:
    """Return the solution, and then revoke the keys of earlier attempts, as its comment says.

    As in a student's shell, a search for evidence that is already gone does not end the script.
    """
    return f"set +e\n{task_named(task).solution}third-party revoke"


WALKS = (
    build_walk(
        "leaked-password",
        ("grep -rhoE '[A-Za-z0-9_-]{24,}' docker shop > found", "wrong lines in `found`"),
        ("grep -rah . docker shop > found", "Not solved yet: - wrong lines in `found`"),
        ("cp shop/smtp.txt found", "does not contain the password from a layer"),
        ("""grep -roh 'DB_PASSWORD=[^"]*' docker >> found""", "Correct: step 1 of 3"),
        ("mv docker .gone", "does not contain the password from a layer"),
        ("mv .gone docker", "does not contain the password from a layer"),
        (SOLUTION, SOLVED),
    ),
    build_walk(
        "git-history",
        (
            """echo api.key > shop/.gitignore; git -C shop switch -q --orphan clean
            git -C shop commit -q --allow-empty -m Start; git -C shop checkout -q main -- .
            git -C shop push -qf origin clean:main :refunds""",
            "still accepts 2 stolen keys",
        ),
        (
            f"""old=$(head -c 6 shop/api.key); {NEW_SHOP_KEY}
            third-party revoke $(third-party list | grep -F -e "$old" | cut -d' ' -f1)""",
            "still accepts a stolen key",
        ),
        ("third-party revoke", "accounting has no valid key"),
        (
            "rm accounting/api.key shop/.gitignore; third-party issue accounting/api.key",
            "the next `git add .` would add a valid key, in shop/api.key",
        ),
        (
            """echo api.key > shop/.gitignore; base64 -w0 shop/api.key > shop/encoded
            git -C shop add .; git -C shop commit -qm Hide; git -C shop rm -q encoded""",
            "a valid key is in git's history",
        ),
        (
            """git -C shop push -q origin HEAD:hidden; git -C shop push -q origin :hidden
            git -C public.git gc -q --prune=now; rm -rf shop/.git""",
            f"a stranger who follows public.git {KEPT}",
        ),
        ("rm -rf public.git; third-party revoke 5", "reads its key at `shop restart`"),
        ("cp accounting/api.key shop; shop restart", "accounting and the shop share a key"),
        (NEW_SHOP_KEY, "shop/ is no longer a git repository"),
        (
            "git -C shop init -q; git -C shop add .; third-party list > found",
            "you revoked a key that never leaked",
        ),
        (f"{SEARCH} > found", SOLVED),
        variants=4,
    ),
    build_walk("git-history", (SOLUTION, SOLVED), variants=4, name="solution"),
    build_walk(
        "in-the-environment",
        ("rm sent-to-vendor.txt; sed -i /monitor/d shop/start.sh; shop restart", "a stolen key"),
        (f"{NEW_SHOP_KEY}; third-party revoke", "a valid key is in the environment of process"),
        (
            """sed -i 's/os.environ."API_KEY"./os.environ.pop("API_KEY")/' shop/shop.py
            grep -q environ.pop shop/shop.py; shop restart""",
            "a valid key is in the environment of process",
        ),
        (
            """sed -i 's/^export API_KEY=.*/export API_KEY_FILE=api.key/' shop/start.sh
            sed -i 's/shop.py$/shop.py "$(cat api.key)"/' shop/start.sh; shop restart""",
            "a valid key is in the command line of process",
        ),
        ("cp shop/start.sh kept; echo > shop/start.sh; ! shop restart", "does not respond"),
        (
            """sed 's/ "$(cat api.key)"//' kept > clean
            { echo 'KEY=$(od -An -tx1 api.key) setsid -f sleep 999'; cat clean; } > shop/start.sh
            shop restart""",
            "a valid key is in the environment of process",
        ),
        ("cp clean shop/start.sh; shop restart", SOLVED),
        (
            "sed -i '1i export PART=$(tail -c 30 api.key)' shop/start.sh; shop restart",
            "a large part of a valid key is in the environment",
        ),
        (
            """sed -i '1i KEY=$(gzip < api.key | base64) sh monitor.sh &' shop/start.sh
            shop restart; until grep -qs ^KEY= sent-to-vendor.txt; do sleep 0.1; done
            cp clean shop/start.sh; shop restart; rm sent-to-vendor.txt""",
            f"the vendor {KEPT}",
        ),
        (solve_after_attempts("in-the-environment"), SOLVED),
    ),
    build_walk(
        "in-the-environment",
        (
            f"""{NEW_SHOP_KEY}; third-party revoke
            until [ "$(grep -c API_KEY= sent-to-vendor.txt)" = 2 ]; do sleep 0.1; done
            sed -i 's/^export API_KEY=.*/export API_KEY_FILE=api.key/' shop/start.sh
            shop restart; rm sent-to-vendor.txt""",
            f"the vendor {KEPT}",
        ),
        (solve_after_attempts("in-the-environment"), SOLVED),
        name="wrong-order",
    ),
    build_walk(
        "in-the-environment",
        ("third-party revoke 1", "the revoked key is in the environment of process"),
        (
            """sed -i 's/^export API_KEY=.*/export API_KEY_FILE=api.key/' shop/start.sh
            shop restart""",
            "Correct: step 1 of 3, close the leak",
        ),
        (NEW_SHOP_KEY, SOLVED),
        name="revoke-first",
    ),
    build_walk(
        "in-the-log",
        (": > shop.log", "still accepts a stolen key"),
        (
            f"sed -i s/=debug/=info/ shop/start.sh; {NEW_SHOP_KEY}; third-party revoke",
            "a valid key is in shop.log",
        ),
        (
            f"sed -i s/=info/=critical/ shop/start.sh; {NEW_SHOP_KEY}; third-party revoke",
            "does not name the item of each order",
        ),
        (
            """cp shop/shop.py kept; sed -i s/=critical/=debug/ shop/start.sh
            sed -i 's/^    headers = .*/    log.info(item); return 200/' shop/shop.py
            shop restart""",
            "an order is not paid",
        ),
        ("cp kept shop/shop.py; shop restart", "a valid key is in shop.log"),
        (
            f"""sed -i 's/, request %s", item, headers/", item/' shop/shop.py
            sed -i s/=debug/=info/ shop/start.sh; {NEW_SHOP_KEY}; third-party revoke""",
            "as soon as somebody sets LOG_LEVEL=debug",
        ),
        (
            """sed -i /log.debug/d shop/shop.py; cp shop/shop.py clean
            sed -i '/log.error/s/$/; log.debug(key.encode().hex())/' shop/shop.py""",
            "as soon as somebody sets LOG_LEVEL=debug",
        ),
        (
            "sed '/log.error/s/$/; log.debug(key[5:])/' clean > shop/shop.py",
            "as soon as somebody sets LOG_LEVEL=debug",
        ),
        (
            """sed '/log.error/s/$/; Path("other.log").write_text(key)/' clean > shop/shop.py""",
            "the shop logs its key",
        ),
        (
            """cp kept shop/shop.py; shop restart; shop order cake || true
            cp clean shop/shop.py; shop restart; rm shop.log""",
            f"the log service {KEPT}",
        ),
        (solve_after_attempts("in-the-log"), SOLVED),
    ),
    build_walk(
        "never-revoked",
        (NEW_SHOP_KEY, "still accepts a stolen key"),
        ("third-party revoke", "Correct: step 1 of 2, lock the thief out. Next is step 2"),
        ("cp jobs/nightly.sh kept; echo true > jobs/nightly.sh", "tonight's job would fail"),
        ("cp kept jobs/nightly.sh", "tonight's job would fail"),
        ("cp shop/api.key jobs/.report/token", "the job and the shop share a key"),
        (SOLUTION, SOLVED),
    ),
    build_walk(
        "move-it",
        ("cp shop/.env .kept; rm shop/.env", "no service `shop` reads the password"),
        (
            """cut -d= -f2 .kept | strongroom config create plain -; mv .kept ../kept
            strongroom service create shop --config plain""",
            "the config plain, which every operator can read, contains the password",
        ),
        (
            f"""strongroom service rm shop; strongroom config rm plain
            {NEW_VALUE} | strongroom secret create other
            strongroom service create shop --secret other""",
            "no service `shop` reads the password",
        ),
        (
            """strongroom service rm shop; mv ../kept shop/.env; strongroom secret import shop/.env
            strongroom service create shop --secret shop-password""",
            "shop/.env contains the password in clear text",
        ),
        ("strongroom service rm shop; strongroom secret rm shop-password", "no service `shop`"),
        (SOLUTION, SOLVED),
        ("strongroom secret rotate shop-password --generate password", SOLVED),
        name="wrong-place",
    ),
    build_walk(
        "move-it",
        (
            f"base64 -w 20 shop/.env > copy; {task_named('move-it').solution}",
            "copy contains the password in a form that anybody can decode",
        ),
        (
            "base64 -d copy | gzip | strongroom config create packed -",
            "the config packed, which every operator can read, contains the password in a form",
        ),
        (
            """strongroom config rm packed
            strongroom service update shop --label-add "old=$(base64 -d copy | cut -d= -f2)"
            rm copy""",
            "`strongroom service ls --format json` contains the password",
        ),
        (
            LEND_TO_BLUE.format("shop-password"),
            "the service blue has kept a copy of the password",
        ),
        ("strongroom secret rotate shop-password --generate password", SOLVED),
    ),
    build_walk(
        "rotate",
        ("third-party issue unused", "twitter is not using a new credential"),
        ("third-party revoke", "the third party refuses twitter's calls"),
        ("strongroom secret rotate twitter-credential unused", "refused during this rotation"),
        (
            "third-party issue next; strongroom secret rotate twitter-credential next",
            "still accepts the old credential",
        ),
        (f"third-party revoke; {LEND_TO_BLUE.format('twitter-credential')}", f"blue {KEPT}"),
        (solve_after_attempts("rotate"), SOLVED),
    ),
    build_walk(
        "rotate",
        (
            """strongroom service update twitter --secret-rm twitter-credential
            third-party issue new; third-party revoke
            strongroom secret rotate twitter-credential new""",
            "twitter makes no calls",
        ),
        (
            """strongroom service update twitter \
                --secret-add source=twitter-credential,target=api-credential""",
            "twitter was without a credential",
        ),
        ("rm new", "twitter was without a credential"),
        (solve_after_attempts("rotate"), SOLVED),
        name="outage",
    ),
    build_walk(
        "who-had-it",
        ("strongroom secret ls -q > found", "never sent to node2"),
        ("printf 'invoice-key\\ntwitter-credential\\n' > found", "missing from `found`: 2"),
        ("strongroom secret rm night-job-key", "missing from `found`: 2"),
        (SOLUTION, SOLVED),
        (
            "strongroom service update invoice --secret-add map-token; echo map-token >> found",
            "never sent to node2 before the exercise: 1",
        ),
    ),
    build_walk(
        "broken-rotation",
        (
            "strongroom service update twitter --secret-rm twitter-credential",
            "twitter makes no calls",
        ),
        (
            """strongroom service update twitter \
                --secret-add source=twitter-credential,target=api-credential
            third-party issue unused""",
            "the third party refuses twitter's calls",
        ),
        (SOLUTION, SOLVED),
        (LEND_TO_BLUE.format("twitter-credential"), f"blue {KEPT}"),
        ("strongroom secret rotate twitter-credential unused; third-party revoke", SOLVED),
    ),
    build_walk(
        "too-much",
        (
            f"""strongroom-agent exec --service red -- cat /run/secrets/blue-password > first
            {NEW_VALUE} > second; strongroom secret rotate blue-password second""",
            "red reads blue-password",
        ),
        ("strongroom service update red --secret-rm blue-password", "red knows the password"),
        ("strongroom secret rotate blue-password first", "red knows the password"),
        (
            "{ cat second; echo; } | strongroom secret rotate blue-password",
            "red knows the password",
        ),
        ("base64 second | strongroom secret rotate blue-password", "red knows the password"),
        (
            f"""{NEW_VALUE} > third; strongroom secret rotate blue-password third
            gzip < third | strongroom secret create packed
            strongroom service create green --secret packed; strongroom service rm green""",
            "green knows the password",
        ),
        ("strongroom service update red --secret-add blue-password", "red reads blue-password"),
        (SOLUTION, SOLVED),
    ),
    build_walk(
        "too-much",
        (
            f"strongroom service rm red; {NEW_VALUE} | strongroom secret rotate blue-password",
            "red does not have its own password",
        ),
        name="without-red",
    ),
    build_walk(
        "stolen-node",
        (
            "strongroom node evict node2",
            "still accepts the stolen credential - values that node2 had",
        ),
        (
            f"{NEW_VALUE} | strongroom secret rotate twitter-credential; third-party revoke 1",
            "twitter has no credential on node1",
        ),
        (
            "strongroom service update twitter --constraint node.labels.side==left",
            "the third party refuses twitter's call from node1",
        ),
        ("third-party issue new; strongroom secret rotate twitter-credential new", SOLVED),
    ),
    build_walk(
        "stolen-node",
        (
            f"""third-party issue early; strongroom secret rotate twitter-credential early
            {NEW_VALUE} > password; strongroom secret rotate red-password password
            base64 password | strongroom secret create copy
            strongroom service update twitter --secret-add copy
            {task_named("stolen-node").solution}
            strongroom secret rotate copy --generate password""",
            f"node2 {KEPT}",
        ),
        ("third-party revoke", "node2 knows a password that red uses"),
        (f"{NEW_VALUE} | strongroom secret rotate red-password", SOLVED),
        (LEND_TO_BLUE.format("twitter-credential"), f"blue {KEPT}"),
        name="wrong-order",
    ),
    build_walk(
        "stolen-node",
        (
            """strongroom node evict node2; third-party issue new; third-party revoke 1
            strongroom secret rotate twitter-credential new
            strongroom node update node1 --label-add side=right
            until strongroom service ps twitter | grep -q 'node1 .*ready'; do sleep 1; done""",
            "red has lost its password on node1 - blue has lost its password on node1",
        ),
        (
            """strongroom node update node1 --label-add side=left
            strongroom service update twitter --constraint node.labels.side==left""",
            SOLVED,
        ),
        name="relabelled-node",
    ),
    build_walk("stolen-node", (SOLUTION, SOLVED), name="solution"),
    build_walk(
        "power-loss",
        (
            "! strongroom unlock --admin-socket $LAB/m1/admin.sock --key-file safe/envelope-1",
            "m1 is not serving requests",
        ),
        (SOLUTION, SOLVED),
    ),
    build_walk(
        "restore",
        (
            """! strongroom backup restore tuesday.backup --engine $LAB_ENGINE --context lab \
                --unlock-key-file unlock.key --admin-socket $LAB/m1/admin.sock""",
            "m1 is not serving requests",
        ),
        (
            """strongroom backup restore monday.backup --engine $LAB_ENGINE --context lab \
                --unlock-key-file unlock.key --admin-socket $LAB/m1/admin.sock""",
            "node1 receives nothing from the cluster",
        ),
        ("until strongroom node admit node1; do sleep 1; done", "node2 receives nothing"),
        ("until strongroom node admit node2; do sleep 1; done", SOLVED),
    ),
    build_walk("restore", (SOLUTION, SOLVED), name="solution"),
    build_walk(
        "tampered-record",
        ("printf 'secret\\nsecret-value\\n' > found", "does not name the kind"),
        ("echo node > found", "does not name the kind"),
        (SOLUTION, SOLVED),
        ("strongroom secret rm harbour-map || true; rm found", "does not name the kind"),
        variants=2,
    ),
    build_walk(
        "locked-quorum",
        (
            "strongroom unlock --detach --admin-socket $LAB/m1/admin.sock --key-file unlock.key",
            "Not solved yet: - m2 is still locked",
        ),
        (
            "strongroom unlock --admin-socket $LAB/m2/admin.sock --key-file unlock.key",
            "m3 is still a member",
        ),
        ("strongroom manager rm m3", SOLVED),
    ),
    build_walk("in-the-environment", (SOLUTION, SOLVED), name="solution"),
    build_walk("in-the-log", (SOLUTION, SOLVED), name="solution"),
    build_walk("rotate", (SOLUTION, SOLVED), name="solution"),
    build_walk("locked-quorum", (SOLUTION, SOLVED), name="solution"),
    *(
        build_walk(task, *answers, (SOLUTION, SOLVED))
        for task, answers in leak_answers.LAZY.items()
    ),
    *(
        build_walk(task, *answers, variants=3 if task == "decoy-key" else 1, name="detours")
        for task, answers in leak_answers.DETOURS.items()
    ),
)


def run_walk(
    place: LabSandbox, chosen: Walk, variant: int, engine: str, *, wait_s: int = 0
) -> list[str]:
    """Start a training exercise, wait `wait_s` seconds, and then run the scripted student attempts
    in `chosen`, grading each one.

    Return a list of problems: commands that failed, attempts that were graded wrongly, and anything
    that the exercise did not clean up.
    """
    answers = [(f"sleep {wait_s}", "Not solved yet:"), *chosen.answers]
    script = ""
    for typed, _ in answers:
        commands = task_named(chosen.task).solution if typed == SOLUTION else typed
        script += f'bash -ec {shlex.quote(commands)} 2>&1; echo "{_MARK} $?"; check; echo {_MARK}\n'
    lab = place.command("task", chosen.task, "--engine", engine)[2:]
    done = subprocess.run(
        [sys.executable, "-c", _START, str(variant), "lab", *lab],
        input=script,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    parts = done.stdout.split(_MARK)
    where = f"{chosen.task} {chosen.name}, variant {variant} on {engine}"
    if len(parts) != 2 * len(answers) + 1:
        return [f"{where}: {done}"]
    faults = [f"{where}: left behind {left}" for left in place.find_leftovers()]
    for (typed, expected), output, verdict in zip(answers, parts[::2], parts[1::2], strict=False):
        code, *words = verdict.split()
        if code != "0":
            faults.append(f"{where}: `{typed}` failed: {output}")
        if expected not in " ".join(words) or "the cluster does not respond" in verdict:
            faults.append(f"{where}: after `{typed}`, expected {expected!r}: {verdict}")
    return faults
