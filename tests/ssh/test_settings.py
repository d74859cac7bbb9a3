"""Validation and storage of SSH settings, and the identity of servers behind tunnels. Nothing connects."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)

from jobs.access.secrets import decrypt
from jobs.catalog.offsite import _database_hosts
from jobs.connections.conninfo import conninfo_for, parse_connection, set_connection
from jobs.databases import admission_rules, discovery
from jobs.databases.registration import register
from jobs.models import Database
from jobs.pitr.servers import addresses_of
from jobs.target.protection import protected_by_address
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util import metadata_guard
from pgbr.util.ssh.address import parse_address
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.ssh.host_keys import normalize_host_key
from pgbr.util.ssh.keys import generate_private_key, is_generated, normalize_private_key, public_key
from tests.sshd import users_key

KEY = generate_private_key()
FINGERPRINT = normalize_host_key(public_key(KEY))
URL = "postgresql://app:secret@localhost/shop"
# The beginning of a key in OpenSSH's format with the cipher aes256-ctr.
ENCRYPTED = KEY.replace("b3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAE", "b3BlbnNzaC1rZXktdjEAAAAACmFlczI1Ni1j")


def register_behind_tunnel(user, ssh: str, url: str = URL) -> Database:
    return register(user, ssh, url, by=user, ssh=ssh, ssh_key=KEY, ssh_host_key=FINGERPRINT)


@pytest.mark.parametrize(
    ("text", "normal"),
    [
        ("\ufeff me@Bastion.test:22\r\n", "me@bastion.test"),
        ("ssh://me@bastion.test:2222/", "me@bastion.test:2222"),
        ("'ssh me@corp.test@[2001:DB8:0::1]:23'", "me@corp.test@[2001:db8::1]:23"),
        ("me@bücher.test", "me@xn--bcher-kva.test"),
    ],
)
def test_pasted_ssh_addresses_are_normalized(text: str, normal: str) -> None:
    assert str(parse_address(text)) == str(parse_address(normal)) == normal


@pytest.mark.parametrize(
    "text",
    [
        "", "host", "me@", "-v@host", "me@-v", "me@host -v", "me@a\nb", "%h@host", "me@%h", "me@${HOME}",
        "me@a,b", "me:hunter2@host", "me@host:", "me@host:0", "me@host:65536", "me@host:²", "me@::1",
        "me@[::1%lo]", "me@a..b", "me@\ud800", "me@a\0", "me@" + "a." * 200,
    ],
    ids=ascii,
)  # fmt: skip
def test_ssh_address_that_is_malformed_or_contains_options_or_a_password_is_refused(text: str) -> None:
    with pytest.raises(InvalidSshSetting) as caught:
        parse_address(text)
    assert "hunter2" not in str(caught.value)


def test_cloud_metadata_address_is_refused_as_an_ssh_server(monkeypatch) -> None:
    monkeypatch.setattr(metadata_guard, "METADATA_ADDRESSES", {"127.0.0.1"})
    for host in ("127.0.0.1", "[::ffff:127.0.0.1]"):
        with pytest.raises(InvalidSshSetting, match="metadata address"):
            parse_address(f"me@{host}")


def pkcs8(key: Ed25519PrivateKey, encryption) -> str:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption).decode()


def test_ssh_private_key_normalizes_to_the_same_text_however_it_is_pasted() -> None:
    for pasted in (KEY.strip(), KEY.replace("\n", " "), KEY.replace("\n", "\\n"), f"key:\r\n{KEY}\r\n"):
        assert normalize_private_key(pasted) == KEY
    other = pkcs8(Ed25519PrivateKey.generate(), NoEncryption())
    assert normalize_private_key(other) == normalize_private_key(normalize_private_key(other))


def test_user_supplied_ssh_key_is_not_mistaken_for_one_generated_by_pgbr() -> None:
    assert is_generated(KEY)
    for other in (users_key(), users_key(PrivateFormat.PKCS8), ENCRYPTED, "damaged"):
        assert not is_generated(other)


def test_unusable_ssh_private_key_is_refused_with_the_specific_reason() -> None:
    for text, words in [
        (ENCRYPTED, "has a passphrase"),
        (pkcs8(Ed25519PrivateKey.generate(), BestAvailableEncryption(b"x")), "has a passphrase"),
        (public_key(KEY), "is a public key"),
        ("PuTTY-User-Key-File-3: ssh-ed25519", "puttygen"),
        (KEY[:200], "damaged"),
        (KEY[:150] + KEY[250:], "damaged"),
        (KEY[:100] + "\ud800" + KEY[100:], "damaged"),
        (" ", "empty"),
    ]:
        with pytest.raises(InvalidSshSetting, match=words):
            normalize_private_key(text)


def test_host_keys_are_stored_as_fingerprints() -> None:
    for text in (f" {FINGERPRINT}=\r\n", f"256 {FINGERPRINT} root (ED25519)", f"[a]:2 {public_key(KEY)}"):
        assert normalize_host_key(text) == FINGERPRINT
    for text in (FINGERPRINT[:-1], FINGERPRINT + "A", "MD5:aa:bb", "ssh-ed25519 AAAAA"):
        with pytest.raises(InvalidSshSetting, match="ssh-keygen -lf"):
            normalize_host_key(text)


@pytest.mark.parametrize(
    ("url", "changes", "words"),
    [
        (URL, {"ssh": ""}, "needs an SSH server"),
        (URL, {"ssh_key": ""}, "key is empty"),
        (URL, {"ssh_host_key": ""}, "not confirmed"),
        ("postgresql://app@%2Frun/shop", {}, "Unix socket"),
        ("postgresql://app@a,b/shop?hostaddr=127.0.0.1", {}, "one hostaddr for each"),
        ("pgbr://own", {}, "cannot use an SSH tunnel"),
    ],
)
def test_incomplete_ssh_settings_and_urls_that_cannot_be_tunnelled_are_refused(
    superuser, url: str, changes: dict[str, str], words: str
) -> None:
    settings = {"ssh": "me@one.test", "ssh_key": KEY, "ssh_host_key": FINGERPRINT} | changes
    with pytest.raises(InvalidConninfo, match=words):
        parse_connection(url, owner=superuser, **settings)


def test_stored_url_of_a_tunnelled_database_is_rejected_by_the_plain_url_parser(user) -> None:
    shop = register_behind_tunnel(user, "me@one.test")
    for row in (shop, *discovery.register_discovered(shop, ["other"], by=user)):
        with pytest.raises(InvalidConninfo, match="must begin with postgresql://"):
            Conninfo.parse(decrypt(row.sealed_url, ""))
        assert KEY.splitlines()[2] not in repr(conninfo_for(row)) + str(Database.objects.values())
    set_connection(shop, URL, ssh="")
    assert (decrypt(shop.sealed_url, ""), shop.ssh, shop.ssh_host_key, shop.sealed_ssh_key) == (
        URL,
        "",
        "",
        "",
    )


def test_same_database_address_behind_different_ssh_hosts_counts_as_different_servers(user) -> None:
    one, same = register_behind_tunnel(user, "me@one.test"), register_behind_tunnel(user, "you@ONE.test:22")
    others = [
        register_behind_tunnel(user, "me@two.test"),
        register_behind_tunnel(user, "me@one.test:23"),
        register(user, "x", URL, by=user),
    ]
    Database.objects.update(max_parallel=1)
    Database.objects.filter(pk=one.pk).update(protected=True)

    def identities(row: Database) -> list[object]:
        row.refresh_from_db()
        conninfo = conninfo_for(row)
        return [
            admission_rules.dump_needs(row)[0]["key"],
            addresses_of(row),
            protected_by_address(conninfo, "shop"),
            discovery.registered_names(user, conninfo),
        ]

    assert identities(one) == identities(same)
    for other in others:
        assert all(ours != theirs for ours, theirs in zip(identities(one), identities(other), strict=True))


def test_off_site_copy_check_treats_localhost_behind_a_tunnel_as_the_ssh_host(user) -> None:
    row = register_behind_tunnel(user, "me@one.test")
    assert _database_hosts(row.sealed_url, row.ssh) == {"one.test"}
