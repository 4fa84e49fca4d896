"""The documentation site works offline in Chromium: search, menu, copying, printing and layout."""

import re
import subprocess
from collections import defaultdict

import pytest

from strongroom.lab.tasks.registry import TASKS
from tests.harness.training.spoilers import extract_words, list_spoilers
from tools.docs_commands import actions_of, agent_parsers, leaves, operator_parsers

PHONE, PROJECTOR = (375, 740), (1280, 720)
A4_IN = (8.27, 11.69)
RANDOM_VALUE = re.compile(
    r"""\b[a-z2-7]{26}\b                               # an id
    | \b(?=[a-zA-Z]*\d+[a-zA-Z]+\d)[a-zA-Z\d]{8,}      # a token, key or fingerprint
    | \b[a-z]*\d[a-z\d]*(?:\.\.\.|…)                   # one of these, shortened
    | /(?:strongroom-[a-z]+-|tmp\.?)\w{8,10}\b         # a temporary directory
    | class[ ]join[ ]\S+[ ][a-z\d]{4}-[a-z\d]{4}       # the code of a class
    """,
    re.VERBOSE,
)


@pytest.fixture
def visit(tab, sites):
    """Yield a function that opens a page; fail on browser errors or external requests."""

    def open_page(path, copy="site-students", size=PROJECTOR):
        address = f"{sites.as_uri()}/{copy}/{path}"
        tab.resize(*size)
        tab.evaluate("window.isLeft = true")
        tab.open(address)
        tab.wait_for("!window.isLeft && document.readyState === 'complete'")

    tab.requested.clear()
    tab.errors.clear()
    yield open_page
    assert tab.errors == []
    assert [url for url in tab.requested if not url.startswith((sites.as_uri(), "data:"))] == []


def list_texts(tab, selector, value="node.textContent"):
    return tab.evaluate(f"[...document.querySelectorAll({selector!r})].map((node) => {value})")


@pytest.mark.parametrize("copy", ["site", "site-students"])
@pytest.mark.parametrize(
    ("word", "page"),
    [
        ("rotate", "how-to/rotate"),
        ("locked", "how-to/managers"),
        ("expired", "how-to/nodes"),
        ("compose", "how-to/compose"),
        ("restore a backup", "how-to/backup"),
        ("rotate password", "how-to/rotate"),
        ("without docker", "how-to/teach-a-class"),
        ("who-had-it", "workbook/who-had-it"),
        ("move-it", "workbook/move-it"),
    ],
)
def test_site_search_ranks_the_relevant_page_in_its_top_three_results(tab, visit, copy, word, page):
    visit("docs/README.html", copy)
    tab.paste(".sidebar-search", word)
    tab.evaluate("document.querySelector('.sidebar-search').form.requestSubmit()")
    tab.wait_for("document.querySelector('.search-summary')?.innerText.includes('finished')")
    found = list_texts(tab, "ul.search > li > a", "node.getAttribute('href').split('#')[0]")
    assert f"docs/{page}.html" in found[:3], found


def search(tab, query):
    """On the page of results, return the (page, label) of each result for another query."""
    results = tab.evaluate(f"Search._performSearch(...Search._parseQuery({query!r})).reverse()")
    return [(page.removeprefix("docs/"), label) for page, label, *_ in results]


@pytest.mark.parametrize(
    ("query", "page"),
    [
        ("mTLS", "how-to/certificates"),
        ("RBAC", "how-to/teams"),
        ("unseal", "how-to/managers"),
        ("undelete", "how-to/undo"),
        ("by mistake", "how-to/undo"),
        ("high availability", "how-to/grow"),
        ("getting started", "tutorial/first-application"),
        pytest.param("How do I delete a secret?", "how-to/secrets", id="question-with-a-synonym"),
        pytest.param("restore my gizmo", "how-to/backup", id="word-that-the-manual-lacks"),
        pytest.param("troublesh", "how-to/troubleshoot", id="part-of-a-word"),
        pytest.param("backup", "how-to/backup", id="guide-before-commands"),
        pytest.param("backup create", "reference/cli/backup", id="name-of-a-command"),
        pytest.param("node update --label-add=a=b", "reference/cli/node", id="command-and-flag"),
    ],
)
def test_site_search_ranks_the_relevant_page_first(tab, visit, query, page):
    visit("search.html")
    assert search(tab, query)[0][0] == page


def test_search_in_american_spelling_finds_the_british_word(tab, visit):
    visit("search.html")
    british = search(tab, "colour")
    assert british
    assert search(tab, "color") == british


def test_search_for_only_unknown_words_finds_nothing(tab, visit):
    visit("search.html")
    assert search(tab, "the gizmo") == []


def test_search_for_any_flag_lists_its_commands_first(tab, visit):
    visit("search.html")
    labels = defaultdict(set)
    groups = (*operator_parsers(), *agent_parsers())
    for command, _ in (leaf for group in groups for leaf in leaves(*group)):
        for flag in (flag for action in actions_of(command) for flag in action.option_strings):
            labels[flag].add(f"{command.prog} {flag}")
    assert labels["--restart-on-change"]
    for flag, expected in labels.items():
        found = [label for _, label in search(tab, flag)]
        assert found[0] == f"Common flags {flag}" or set(found[: len(expected)]) == expected, flag


def test_menu_lists_every_page_of_the_command_reference(root, tab, visit):
    visit("docs/reference/cli.html")
    menu = list_texts(tab, ".current-page .toctree-l2 > a", "node.getAttribute('href')")
    assert set(menu) == {f"cli/{page.stem}.html" for page in root.glob("docs/reference/cli/*.md")}


def test_start_page_menu_lists_pages_in_the_same_order_as_the_manuals_index(root, tab, visit):
    visit("index.html")
    tab.wait_for("document.querySelector('h1')?.textContent.startsWith('Strongroom')")
    tab.wait_for("document.readyState === 'complete'")
    below_introduction = (root / "docs/README.md").read_text().partition("\n## ")[2]
    index = re.findall(r"\]\(([^)#]+)\.md", below_introduction)
    menu = list_texts(tab, ".sidebar-tree .toctree-l1 > a", "node.getAttribute('href')")
    assert menu == [f"{page}.html" for page in dict.fromkeys(index)]


def copy_block(tab, containing):
    """Click the copy button of the first code block with this text, and return the copied text."""
    return tab.evaluate(f"""(() => {{
        let copied;
        const execute = document.execCommand;
        document.execCommand = () => {{ copied = getSelection().toString(); return true; }};
        [...document.querySelectorAll("div.highlight")]
            .find((block) => block.textContent.includes({containing!r}))
            .querySelector("button.copybtn").click();
        document.execCommand = execute;
        return copied;
    }})()""")


@pytest.mark.parametrize(
    ("page", "containing", "copied"),
    [
        (
            "tutorial/first-application",
            "secret create db-password",
            r"printf %s hunter2 \| strongroom secret create db-password",
        ),
        (
            "tutorial/first-application",
            "cat > app.sh",
            r"cat > app.sh <<'END'\nfile=.*\n    sleep 3\ndone\nEND\nstrongroom-agent exec [^\n]*",
        ),
        (
            "how-to/certificates",
            "-- nginx -e",
            r"strongroom-agent [^\n]*(\nstrongroom-agent [^\n]*\\\n    curl [^\n]*:8443){2}",
        ),
        ("how-to/certificates", "jdbc:", r"jdbc:postgresql://\S+"),
        ("how-to/certificates", "daemon off", r"# /srv/nginx.conf\ndaemon off;\n.*\n}"),
    ],
    ids=[
        "prompt-and-output",
        "here-document",
        "root-and-continued-lines",
        "connection-string",
        "file-with-a-comment",
    ],
)
def test_copy_button_copies_commands_without_prompts_or_output(
    tab, visit, page, containing, copied
):
    visit(f"docs/{page}.html")
    assert re.fullmatch(copied, copy_block(tab, containing).rstrip("\n"), re.DOTALL)


def test_code_block_with_only_output_has_no_copy_button(tab, visit):
    visit("docs/tutorial/first-application.html")
    without = list_texts(tab, "div.highlight:not(:has(button))", "node.textContent.trim()")
    assert without == ["logging in with correct-horse\n^C"]


@pytest.fixture
def all_pages(sites, visit):
    """Open one page that has the article of every page, hidden. Visiting each takes minutes."""
    site, article = sites / "site", re.compile(r"(?s)<article [^>]*>(.*)</article>")
    articles = "".join(
        f'<article hidden title="{page.relative_to(site)}">{found[1]}</article>'
        for page in sorted(site.rglob("*.html"))
        if (found := article.search(page.read_text())) and not page.name.startswith("print-")
    )
    without_images = re.sub(r"<img [^>]*>", "", articles)
    combined = site / "docs/all.html"
    combined.write_text(
        article.sub(lambda _: without_images, (site / "docs/README.html").read_text())
    )
    visit("docs/all.html", "site")
    combined.unlink()


@pytest.mark.usefixtures("all_pages")
def test_no_copy_button_on_any_page_copies_a_random_value_of_an_example(tab):
    copied = tab.evaluate("""[...document.querySelectorAll("button.copybtn")].map((button) => {
        let text;
        document.execCommand = () => { text = getSelection().toString(); return false; };
        button.click();
        return [button.closest("article").title, text];
    })""")
    assert any("strongroom secret rotate" in text for _, text in copied)
    assert [(page, value) for page, text in copied for value in RANDOM_VALUE.findall(text)] == []


@pytest.mark.parametrize(
    "text",
    [
        "export STRONGROOM_DEV=/dev/shm/strongroom-dev-03wll4nb",
        "cd /tmp/strongroom-lab-qwhzk_ab",
        "rollout inspect k42r7eawz24apmbxbsxxn76k6m",
        "docker stop 965e02af524d",
        "audit query --request-id 3kqd...",
        "lab class join 192.0.2.7:8080 k7mp-3xwd Alice",
    ],
)
def test_check_of_copied_text_detects_each_kind_of_random_value(text):
    assert RANDOM_VALUE.search(text)


@pytest.mark.usefixtures("all_pages")
def test_nothing_on_any_page_scrolls_sideways_at_1280_pixels(tab):
    widths = dict(
        tab.evaluate("""[...document.querySelectorAll("article")].map((article) => {
        article.hidden = false;
        const boxes = [article.closest(".content"), ...article.querySelectorAll("div, pre")];
        const excess = Math.max(...boxes.map((box) => box.scrollWidth - box.clientWidth));
        article.hidden = true;
        return [article.title, excess];
    })""")
    )
    assert "docs/reference/cli/service.html" in widths
    assert {page: excess for page, excess in widths.items() if excess} == {}


def print_text(tab):
    command = ["pdftotext", "-layout", "-", "-"]
    done = subprocess.run(command, input=tab.print_pdf(*A4_IN), capture_output=True, check=True)
    return done.stdout.decode()


@pytest.mark.parametrize(
    ("copy", "variant"), [("site", "with"), ("site", "without"), ("site-students", "without")]
)
def test_workbook_prints_with_and_without_solutions(tab, visit, copy, variant):
    visit("docs/workbook/README.html", copy)
    assert f"{variant} solutions" in list_texts(tab, "article a")
    visit(f"docs/workbook/print-{variant}-solutions.html", copy)
    printed = print_text(tab)
    words = extract_words(printed)
    beginnings = [extract_words(sheet)[:200] for sheet in printed.split("\f")]
    for task in TASKS:
        assert any(extract_words(task.title) in beginning for beginning in beginnings)
        assert extract_words(task.hints[-1][1]) in words
        assert {text in words for text in list_spoilers(task)} == {variant == "with"}, task.name
    assert list_texts(tab, "details[open]") == []


@pytest.mark.parametrize("size", [PHONE, PROJECTOR], ids=["phone", "projector"])
@pytest.mark.parametrize(
    "page",
    [
        "README",
        "how-to/handout",
        "how-to/teach-a-class",
        "how-to/upgrade",
        "workbook/README",
        "reference/cli",
        "reference/cli/service",
    ],
)
def test_page_is_no_wider_than_the_screen(tab, visit, page, size):
    """Measuring the page alone would miss overflow, because the site's theme scrolls wide text
    inside the `.content` element on narrow screens.
    """
    visit(f"docs/{page}.html", size=size)
    assert set(list_texts(tab, "html, .content", "node.scrollWidth - node.clientWidth")) == {0}
