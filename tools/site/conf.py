"""Sphinx's settings for the site. Nothing here may need a network or a web server."""

from strongroom import __version__

project = "Strongroom"
release = __version__
root_doc = "docs/README"
source_suffix = {".md": "markdown"}
extensions = ["myst_parser", "sphinx_copybutton", "tools.site.transcripts"]

myst_heading_anchors = 6
myst_enable_extensions = ["attrs_inline"]  # for the links that sources.py marks
smartquotes = False  # it would turn the two hyphens of a flag into a dash
highlight_language = "text"
# The pages name a language for every block, also where Pygments lacks it or meets a placeholder.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "furo"
html_title = f"{project} {release}"
html_show_copyright = False
html_copy_source = False
html_use_index = False
html_static_path = ["static"]
html_css_files = ["site.css"]
html_js_files = ["print.js"]
html_show_search_summary = False  # it fetches each page, which browsers refuse in a local folder

copybutton_selector = ":not(.only-output) > div.highlight pre"
copybutton_exclude = ".gp, .go"  # prompts and output, as transcripts.py marks them
