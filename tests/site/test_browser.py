"""The documentation site works offline in Chromium: search, menu, copying, printing and layout."""

import re
import subprocess

import pytest

from strongroom.lab.tasks.registry import TASKS
from tests.harness.training.spoilers import extract_words, list_spoilers

PHONE, PROJECTOR = (375, 740), (1280, 720)
A4_IN = (8.27, 11.69)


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


def test_start_page_menu_lists_pages_in_the_same_order_as_the_manuals_index(root, tab, visit):
    visit("index.html")
    tab.wait_for("document.querySelector('h1')?.textContent.startsWith('Manual')")
    tab.wait_for("document.readyState === 'complete'")
    index = re.findall(r"\]\(([^)#]+)\.md", (root / "docs/README.md").read_text())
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
        ("how-to/certificates", "daemon off", r"# /srv/nginx.conf\ndaemon off;\n.*\n}"),
    ],
    ids=["prompt-and-output", "here-document", "root-and-continued-lines", "file-with-a-comment"],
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
    ],
)
def test_page_is_no_wider_than_the_screen(tab, visit, page, size):
    """Measuring the page alone would miss overflow, because the site's theme scrolls wide text
    inside the `.content` element on narrow screens.
    """
    visit(f"docs/{page}.html", size=size)
    assert set(list_texts(tab, "html, .content", "node.scrollWidth - node.clientWidth")) == {0}
