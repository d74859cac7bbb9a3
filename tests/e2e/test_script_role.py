"""The restore form preselects the application's role for a script without owners."""

from __future__ import annotations

from typing import Any

import psycopg
from django.contrib.auth.models import User
from playwright.sync_api import expect

from jobs.catalog.uploads.store import receive_upload
from jobs.databases.registration import register
from jobs.models import RestoreJob
from tests import servers
from tests.e2e.conftest import OpenPage
from tests.e2e.results import shot
from tests.e2e.test_restore import url as url
from tests.e2e.walking import PASSWORD, log_in
from tests.setups.judges import Place
from tests.waiting import until


def test_preselected_role_follows_the_target_and_can_be_removed(
    open_page: OpenPage, start_worker: Any, url: str
) -> None:
    root = User.objects.create_superuser("root", password=PASSWORD)
    register(root, "shop", url, by=root)
    shop = Place(servers.get(17), str(psycopg.conninfo.conninfo_to_dict(url)["dbname"]))
    script = shop.run("pg_dump", "-O", "-x").encode()
    upload = receive_upload(root, "shop.sql", iter([script]), len(script))
    start_worker()
    page = open_page(1280, "light")
    log_in(page)
    page.goto(f"/admin/jobs/upload/{upload.pk}/restore/?check=1")
    role = page.get_by_label("Role", exact=True)
    expect(role).to_have_value("app")
    shot(page, "role", "light", 1280)

    role.fill("")
    page.locator("#run-checks").click()
    expect(page.get_by_text("The restored tables will belong to")).to_be_visible()
    expect(role).to_have_value("")

    page.locator("[name=mode][value=new]").check()
    expect(page.get_by_text("does not exist yet")).to_be_visible()
    page.locator("[name=mode][value=replace]").check()
    expect(role).to_have_value("app")
    page.get_by_label(f"Type {shop.name} to confirm").fill(shop.name)
    page.locator(".go button").click()
    until(lambda: RestoreJob.objects.filter(status="completed"), "the restore is completed", seconds=60)
    with psycopg.connect(shop.server.url(shop.name, servers.APP)) as session:
        assert session.execute("DELETE FROM items").rowcount == 1000
