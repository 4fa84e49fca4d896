"""Right and wrong student answers to the exercises on leaked keys, run by `task_answers.py`."""

from strongroom.lab.tasks.registry import task_named

SOLVED = "Solved: "
NEW_KEY = "rm -f new.key; third-party issue new.key; set-key new.key"
REVOKE_OTHERS = """third-party list | grep -w valid | while read -r number beginning _
    do grep -q "^$beginning" new.key accounting/api.key || third-party revoke $number; done"""
REVOKE_FOUND = """third-party list | while read -r number beginning _
    do if grep -q "^$beginning" found; then third-party revoke $number; fi; done"""
ROTATE = f"{NEW_KEY}; {REVOKE_OTHERS}"
KEPT = "a stranger has kept the key"
HAS_LEAKED = "the key in the secret store has leaked"
QUIET_PIPELINE = "sed -i -e '/^set -x/d' -e '/^env /d' shop/pipeline.sh"
PLANT = "for name in billing shipping support; do decoy new $name >> shop/$name.env; done"
BREACHED = "shop/$(decoy alerts | grep ALERT | tail -n 1 | cut -d' ' -f1).env"
NOT_TRACED = "nobody has tried a decoy that only one partner has received"


def find_key(task: str) -> str:
    return task_named(task).solution.partition("refund found")[0]


def steal_key(task: str) -> str:
    return f"{find_key(task)}refund found"


LAZY = {
    # After these, the task's solution must still work.
    "ci-log": (
        (find_key("ci-log"), "Correct: step 1 of 5, find the key. Next is step 2 of 5"),
        ("refund $(cat found) 2>&1 | grep 'write the key to a file'", "You are at step 2 of 5"),
        (
            "refund found | grep Accepted; sed -i '/^set -x/d' shop/pipeline.sh",
            "in this step: - a valid key can be read in `public/ci.log`",
        ),
        (f"{QUIET_PIPELINE}; rm -r leaked public found", HAS_LEAKED),
        (NEW_KEY, KEPT),
    ),
    "source-map": (
        (
            f"{steal_key('source-map')}; sed -i s/true/false/ shop/settings.json",
            "a valid key can be read in `public/app.min.js`, after decoding",
        ),
    ),
    "kubernetes-manifest": (
        (
            """detect-secrets scan --all-files leaked > report
            test "$(grep -o 'leaked/[a-z.]*' report | sort -u)" = leaked/secret.yaml
            test "$(grep -c verification_policies report)" = 0
            sed -n 's/^  API_KEY: //p' leaked/secret.yaml | base64 -d > found""",
            "you have found a key, but another one is in `leaked/`",
        ),
        (
            "grep -oE '[A-Za-z0-9+/]{54}==' leaked/cronjob.yaml | base64 -d >> found",
            "needs a line of its own",
        ),
        (
            f"{steal_key('kubernetes-manifest')}; sed -i 's/API_KEY=.*) //' shop/cronjob.yaml",
            "the command of the CronJob fails; see `public/cronjob.log`",
        ),
    ),
    "error-page": (
        (
            f"{steal_key('error-page')}; sed -i 's/^DEBUG = True/DEBUG = False/' shop/server.py",
            "in this step: - a valid key can be read in `public/server.log`",
        ),
    ),
    "decoy-key": (
        ("grep -m 1 API_KEY leaked/forum.txt | cut -d= -f2 > found", "but not the right one"),
        ("sed -n 's/^API_KEY=//p' leaked/forum.txt > found", "more than this step asks for"),
        (f"{steal_key('decoy-key')}; decoy new all | tee -a shop/*.env", NOT_TRACED),
    ),
}

DETOURS = {
    # Each ends in a repair other than the solution's.
    "ci-log": (
        ("third-party revoke 1; third-party revoke 2; rm -r leaked shop", "at step 1 of 5"),
        ("cp leaked/ci.log found; ! refund found", "at step 1 of 5"),
        ("sed -n 's/^CI_LOGIN=//p' leaked/ci.log | base64 -d > found", "other text around the key"),
        (f"{steal_key('ci-log')} | grep 'The attempt counts'", "the deployment fails"),
        ("reset-shop", "the key in the secret store is not valid"),
        (f"{NEW_KEY}; deploy; {QUIET_PIPELINE}; rm -r public", HAS_LEAKED),
        ("true", KEPT),
        (ROTATE, "accounting has no valid key"),
        ("cp new.key accounting/api.key", "share a key"),
        (
            """rm accounting/api.key; third-party issue accounting/api.key
            echo 'echo test payment: 200' > shop/pipeline.sh""",
            "accepts no payment from the pipeline",
        ),
        ("reset-shop; sed -i '1a exec >/dev/null 2>&1' shop/pipeline.sh", "not show the result"),
        (
            f"reset-shop; {QUIET_PIPELINE}; echo 'echo $API_KEY | base32' >> shop/pipeline.sh",
            "can be read in `public/ci.log`",
        ),
        (
            f"""reset-shop; sed -i -e '/^set -x/d' -e 's/| sort/| cut -d= -f1/' shop/pipeline.sh
            {ROTATE}; gzip < new.key > shop/key.gz; deploy; rm shop/key.gz""",
            HAS_LEAKED,
        ),
        ("true", "a developer with a clone of the repository has kept the key"),
        (ROTATE, SOLVED),
    ),
    "source-map": (
        (f"{steal_key('source-map')}; echo , >> shop/settings.json", "the build fails"),
        ("reset-shop; sed -i /apiKey/d shop/settings.json", "accepts no payment"),
        (": > shop/checkout.js", "`fetch` names neither"),
        (
            f"""reset-shop; sed -i 's|settings.payUrl|"/api/pay"|' shop/checkout.js; {ROTATE}""",
            "can be read in `public/app.min.js.map`",
        ),
        ("sed -i /apiKey/d shop/settings.json; rm -r public", HAS_LEAKED),
        ("true", KEPT),
        (ROTATE, SOLVED),
    ),
    "kubernetes-manifest": (
        ("rm -r leaked; detect-secrets scan", "the scanner has reported nothing yet"),
        (
            f"{steal_key('kubernetes-manifest')}; rm shop/secret.yaml",
            "read in `shop/cronjob.yaml`",
        ),
        (f"rm shop/cronjob.yaml; {ROTATE}", "accepts no payment from the CronJob"),
        ("reset-shop; echo ' x: [' >> shop/cronjob.yaml", "cannot be applied"),
        (
            "reset-shop; echo '          envFrom: []' >> shop/cronjob.yaml",
            "`envFrom` of the CronJob is outside its container",
        ),
        (
            "reset-shop; echo '              envFrom: [secretRef: ]' >> shop/cronjob.yaml",
            "`$.containers[0].envFrom[0].secretRef`",
        ),
        (
            "reset-shop; echo '            - envFrom: []' >> shop/cronjob.yaml",
            "`$.containers[1]`",
        ),
        (
            """reset-shop; sed -i 's/- API_KEY=.* python3/- python3/' shop/cronjob.yaml
            from='valueFrom: {secretKeyRef: {name: payments, key: API_KEY}}'
            echo "              env: [{name: API_KEY, $from}]" >> shop/cronjob.yaml
            sed -i "s|API_KEY: .*|API_KEY: $(base64 -w0 new.key)|" shop/secret.yaml""",
            "- a valid key can be read in `shop/secret.yaml`",
        ),
        ("rm shop/secret.yaml", HAS_LEAKED),
        ("true", "a developer with a clone of the repository has kept the key"),
        (ROTATE, SOLVED),
    ),
    "error-page": (
        (
            f"{steal_key('error-page')}; : > shop/server.py",
            "accepts no payment from an order",
        ),
        (
            f"""reset-shop; sed -i 's/, error_page(error)/, "Sorry"/' shop/server.py; {ROTATE}""",
            "- a valid key can be read in `public/server.log`",
        ),
        ("sed -i /logging.error/d shop/server.py", "leaves no line in the server's log"),
        ("sed -i 's/500 Internal Server Error/200 OK/' shop/server.py", "with an error status"),
        (
            """reset-shop; sed -i 's/"PASSWORD" in/"URL" in/; s/ to {PAYMENTS_URL}//' shop/server.py
            rm -r public""",
            KEPT,
        ),
        (ROTATE, "visitors see a traceback or settings"),
        ("sed -i 's/^DEBUG = True/DEBUG = False/' shop/server.py", SOLVED),
    ),
    "decoy-key": (
        (f"{steal_key('decoy-key')}; rm shop/billing.env; {ROTATE}", NOT_TRACED),
        (f"reset-shop; {PLANT}", "the partner whose decoy was tried still receives a valid key"),
        ("rm shop/*.env", "which has leaked nothing"),
        (f"reset-shop; rm {BREACHED}", HAS_LEAKED),
        ("true", KEPT),
        (f"{ROTATE}; check | grep -x 'Solved: Which copy has leaked?'", SOLVED),
    ),
}

MASK = "echo ::add-mask::$(printf shop:%s $API_KEY | base64 -w0)"
NO_SETTINGS = "rm shop/settings.json; sed -i"
HIDE_URL = """sed -i 's/"PASSWORD" in/"URL" in/; s/ to {PAYMENTS_URL}//' shop/server.py"""
NO_DEBUG = f"{HIDE_URL}; sed -i 's/^DEBUG = True/DEBUG = False/' shop/server.py"
DEBUG_ON_REQUEST = (
    """sed -i 's/if DEBUG:/if DEBUG and "debug" in os.environ["QUERY_STRING"]:/' shop/server.py"""
)


def build_log_edit(expression: str) -> str:
    return (
        f"sed -i 's/DEBUG = True/DEBUG = False/; s/to {{PAYMENTS_URL/to {{{expression}/' shop/*.py"
    )


def build_mount_script(volume: str, options: str, read: str) -> str:
    """Return a shell script that edits a training exercise's Kubernetes Deployment and CronJob, so
    that they get their API key from the mounted `volume` instead of an environment variable.

    `read` is the Python expression with which the exercise's application then reads the key.
    """
    return f"""rm shop/secret.yaml; sed -i 's/- API_KEY=.* python3/- python3/' shop/cronjob.yaml
        sed -i '/envFrom/,$d' shop/deployment.yaml
        sed -i 's|os.environ."API_KEY".|{read}|' shop/pay.py
        add='%*s    volumeMounts: [{{name: key, {options}}}]\\n'
        add+='%*svolumes: [{{name: key, {volume}}}]\\n'
        printf "$add" 6 '' 6 '' >> shop/deployment.yaml
        printf "$add" 10 '' 10 '' >> shop/cronjob.yaml"""


REPAIRS = {
    # Each starts from the original files, and is paired with its expected error, or "" if correct.
    "ci-log": (
        (f"sed -i '1a {MASK}' shop/pipeline.sh", ""),
        (f"echo '{MASK}' >> shop/pipeline.sh", "a valid key can be read in `public/ci.log`"),
        (f"sed -i '/^set -x/a {MASK}' shop/pipeline.sh", "a valid key can be read"),
        (f"{QUIET_PIPELINE}; sed -i 's/test payment:/status/' shop/test_payment.py", ""),
        (f"{QUIET_PIPELINE}; sed -i 's/^python3.*/& >\\/dev\\/null/' shop/pipeline.sh", "not show"),
    ),
    "source-map": (
        (f"""{NO_SETTINGS} 's|settings.payUrl|"/api/pay"|' shop/checkout.js""", ""),
        (
            f"""{NO_SETTINGS} -e '1a /* fetch(old) */ const PAY_URL = "/api/pay";' \\
                -e s/settings.payUrl/PAY_URL/ shop/checkout.js""",
            "",
        ),
        (
            f"""{NO_SETTINGS} -e '1a const API = location.origin + "/api";' \\
                -e 's|settings.payUrl|`${{API}}/pay`|' shop/checkout.js""",
            "",
        ),
        (f"{NO_SETTINGS} 's/settings.payUrl/find()/' shop/checkout.js", "the lab reads strings"),
        (
            f"""{NO_SETTINGS} -e '1a const key = "$API_KEY";' \\
                -e 's|settings.payUrl|"/api/pay"|' shop/checkout.js""",
            "a valid key can be read in `public/app.min.js`",
        ),
    ),
    "kubernetes-manifest": (
        (
            build_mount_script(
                "secret: {secretName: payments}",
                "mountPath: /etc/payments, readOnly: true",
                'open("/etc/payments/API_KEY").read()',
            ),
            "",
        ),
        (
            build_mount_script(
                "secret: {secretName: payments, items: [{key: API_KEY, path: key}]}",
                "mountPath: /run/api.key, subPath: key",
                'open("/run/api.key").read()',
            ),
            "",
        ),
        (
            build_mount_script(
                "secret: {secretName: payments}", "mountPath: /key", 'open("/else/API_KEY").read()'
            ),
            "the command of the Deployment fails",
        ),
        (build_mount_script("csi: {driver: vault}", "mountPath: /key", '""'), "the lab supports"),
    ),
    "error-page": (
        (HIDE_URL, "visitors see a traceback or settings"),
        (f"{HIDE_URL}; {DEBUG_ON_REQUEST}", "a traceback or settings in `public/order-with-debug"),
        (build_log_edit("PAYMENTS_URL[:-30]"), "a large part of a valid key can be read"),
        (build_log_edit("url.password[8:]"), "a large part of a valid key can be read"),
        (build_log_edit("url.password[:6]}...{url.password[-4:]"), ""),
        (f"{HIDE_URL}; sed -i 's/{{traceback.format_exc()}}//' shop/server.py", "or settings"),
        (f"{NO_DEBUG}; sed -i s/logging.error/logging.exception/ shop/server.py", ""),
        (
            f"{NO_DEBUG}; sed -i '/logging.error/d; /^DEBUG/a logging.error(1)' shop/server.py",
            "an outage leaves no line",
        ),
    ),
}
