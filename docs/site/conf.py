# The Sphinx configuration for the site with the handbook and the reference (`make doc`).
import re
from pathlib import Path

from docutils import nodes

project = "lua-dqlite"
extensions = ["myst_parser"]
myst_heading_anchors = 4
root_doc = "README"
include_patterns = ["*.md", "docs/**", "examples/**", "spec/README.md", "bench/*.md"]
html_theme = "furo"
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_show_sourcelink = False
html_show_sphinx = False
copyright = "the authors of lua-dqlite, under the MIT license"
pygments_style = "xcode"
pygments_dark_style = "github-dark"
html_title = "lua-dqlite"
suppress_warnings = ["misc.highlighting_failure"]  # nginx.conf with Lua inside


# The menu has the same groups and pages as the numbered list at the end of README.md, and then
# the pages of the reference in the order of its index.
def add_menu(app, name, source):
    if name == root_doc:
        groups = re.findall(r"^\d\. \*\*(.+?)\*\*:(.*(?:\n   .*)*)", source[0], re.MULTILINE)
        api = re.findall(r"^\* \[(.+?)\]", Path(app.srcdir, "docs/api/README.md").read_text(), re.MULTILINE)
        for title, entries in {
            **{title: re.findall(r"\((docs/[\w-]+)\.md", links) for title, links in groups},
            "API": [f"docs/api/{page}" for page in ["README", *api]],
            "Development": ["CHANGELOG", "DEVELOPMENT", "SECURITY", "docs/internals/*", "bench/*", "spec/README", "examples/**"],
        }.items():
            menu = "\n".join(entries)
            source[0] += f"\n\n```{{toctree}}\n:hidden:\n:glob:\n:caption: {title}\n\n{menu}\n```\n"


# On a phone, site.css stacks the cells of a row and hides the header, so each cell names its column.
def name_columns(app, doctree, name):
    for table in doctree.findall(nodes.tgroup):
        header = table.next_node(nodes.thead)
        titles = [cell.astext() for cell in header[0]] if header else []
        for row in table.next_node(nodes.tbody) or []:
            for title, cell in zip(titles, row):
                if title and cell.astext():
                    cell.insert(0, nodes.inline(text=f"{title}:", classes=["column-name"]))


# Debian's Furo does not follow the system's colour scheme automatically.
DARK = "if (matchMedia('(prefers-color-scheme: dark)').matches) document.body.dataset.theme = 'dark'"


def setup(app):
    app.add_js_file(None, body=DARK)
    app.connect("source-read", add_menu)
    app.connect("doctree-resolved", name_columns)
