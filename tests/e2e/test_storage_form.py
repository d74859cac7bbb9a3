"""The storage form in a browser. Only storages on this host are saved, so no provider is contacted."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User
from playwright.sync_api import expect

from tests.e2e.awkward import PASSWORD
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.flows import log_in, shot
from tests.sshd import running_sshd


@pytest.mark.parametrize(("width", "scheme"), [(1280, "light"), (390, "dark")])
def test_provider_presets_fill_in_the_storage_form_and_a_failed_test_shows_one_error(
    site: Site, open_page: OpenPage, width: int, scheme: str
) -> None:
    page = open_page(width, scheme)
    User.objects.create_superuser("root", password=PASSWORD)
    log_in(page)
    page.goto("/admin/jobs/storage/add/")
    provider, region = page.get_by_label("Provider:"), page.get_by_label("Region:")
    endpoint, path_style = page.get_by_label("Endpoint:"), page.get_by_label("Path-style addressing")

    provider.select_option(label="Amazon S3")
    expect(endpoint).to_be_hidden()
    expect(path_style).to_be_hidden()
    expect(path_style).not_to_be_checked()

    provider.select_option(label="Backblaze B2")
    expect(endpoint).to_have_value("https://s3.<region>.backblazeb2.com")
    expect(path_style).to_be_checked()
    region.press_sequentially("us-west-004")
    expect(endpoint).to_have_value("https://s3.us-west-004.backblazeb2.com")
    shot(page, "storage-preset")
    endpoint.fill("https://s3.example.test")
    region.fill("eu")
    expect(endpoint).to_have_value("https://s3.example.test")

    provider.select_option("other")
    expect(endpoint).to_have_value("")
    expect(endpoint).to_have_attribute("placeholder", "http://minio.example.com:9000")

    provider.select_option(label="Cloudflare R2")
    expect(region).to_have_value("auto")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_text("still contains the placeholder <account-id>")).to_be_visible()
    shot(page, "storage-placeholder")

    page.get_by_label("Type:").select_option("folder")
    expect(provider).to_be_hidden()
    expect(page.get_by_text("Advanced", exact=True)).to_be_hidden()
    page.get_by_label("Name:", exact=True).fill("nas")
    page.get_by_label("Directory:").fill("/dev/null/backups")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".messagelist li")).to_have_text(
        ["nas was saved, but it cannot be used until you fix the error below."]
    )
    expect(page.locator("[aria-labelledby=checks] .problem")).to_have_count(1)
    shot(page, "storage-failed")


def test_storage_form_shows_only_each_types_fields_and_confirms_the_sftp_host_key(
    site: Site, open_page: OpenPage
) -> None:
    page = open_page(1280, "light")
    User.objects.create_superuser("root", password=PASSWORD)
    log_in(page)
    page.goto("/admin/jobs/storage/add/")
    page.get_by_text("Advanced", exact=True).click()
    labels, save = page.locator("#storage_form label:visible"), page.locator("[name=_save]")
    page.get_by_label("Use this host's AWS credentials").check()
    expect(page.get_by_label("Access key ID:")).to_be_hidden()
    expect(page.get_by_label("SSH server:")).to_be_hidden()
    shot(page, "storage-role")

    page.get_by_label("Type:").select_option("azure")
    azure = ["Key or SAS token:", "Account:", "Container:", "Prefix:", "Blob service URL:", "CA certificate:"]
    expect(labels).to_have_text(["Name:", "Type:", *azure])
    shot(page, "storage-azure")

    page.get_by_label("Type:").select_option("sftp")
    sftp = ["SSH server:", "Path on the server:", "Authentication:", "Host key:", "Prefix:"]
    expect(labels).to_have_text(["Name:", "Type:", *sftp])
    page.get_by_label("Name:", exact=True).fill("nas")
    page.get_by_label("Path on the server:").fill("dumps")
    with running_sshd() as sshd:
        page.get_by_label("SSH server:").fill(sshd.address)
        save.click()
        page.get_by_label(f"Trust {sshd.host_key}").check()
        shot(page, "storage-host-key")
        save.click()
        expect(page.locator(".messagelist li")).to_contain_text(["Add its public key to the server"])
        shot(page, "storage-public-key")
        sshd.authorize(page.locator("#authorized-key").inner_text())
        page.get_by_role("button", name="Test storage").click()
        expect(page.locator(".messagelist li")).to_have_text(["nas passed the storage test."])
        page.set_viewport_size({"width": 390, "height": 800})
        shot(page, "storage-public-key")
