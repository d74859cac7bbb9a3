"""The dashboard serves the manual that was installed with it."""

import re
from urllib.parse import urldefrag, urljoin

from tests.dashboard.pages.conftest import browser
from tests.workers import CHECKOUT

START = "/admin/manual/README.md"


def test_the_overview_leads_to_every_page_and_no_link_is_broken(user):
    client = browser(user)
    assert f'href="{START}"' in client.get("/admin/").text
    pages, pending = {}, [START]
    while pending:
        path, anchor = urldefrag(pending.pop())
        if path not in pages:
            response = client.get(path)
            assert response.status_code == 200, path
            page = response.content.decode(errors="replace")
            pages[path] = page.partition("<article")[2].partition("</article>")[0]
            assert ' style="' not in pages[path], "the content security policy forbids it"
            for target in re.findall(r'(?:href|src|srcset)="(?!https?:)([^"]+)"', pages[path]):
                pending.append(urljoin(path, target))
        assert not anchor or f'id="{anchor}"' in pages[path], f"{path}#{anchor}"
    assert {urljoin(START, file.name) for file in CHECKOUT.glob("docs/*.md")} <= pages.keys()


def test_only_the_manuals_files_are_served(user):
    client = browser(user)
    for name in ("../README.md", str(CHECKOUT / "README.md"), "images", "site/build.py", "%00.md"):
        assert client.get(f"/admin/manual/{name}").status_code == 404
