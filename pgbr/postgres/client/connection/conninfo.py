"""Connection parameters for a user's server, and how they are passed to libpq without leaking secrets.

Child processes get the password from a password file with mode 0600 in the job's scratch directory, never
from argv or PGPASSWORD. Every default that libpq would look up is overridden: PG* variables, ~/.pgpass and
~/.postgresql, which it finds through the account's home directory even without HOME. A connection therefore
uses only what its owner supplied, and none of the worker's credentials.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from pathlib import Path
from types import MappingProxyType
from urllib.parse import quote, urlencode

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo

from pgbr.postgres.client.connection import tls, url
from pgbr.postgres.client.connection.settings import UtcLoader
from pgbr.postgres.client.connection.tunnel import LOOPBACK, Tunnel, tunnel_for
from pgbr.postgres.client.error_messages import format_login_error, login_failure
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.client.mask import MASK, mask_secrets
from pgbr.util.ssh.client import SshLogin

ENVIRONMENT = MappingProxyType(
    {
        "host": "PGHOST", "hostaddr": "PGHOSTADDR", "port": "PGPORT", "user": "PGUSER",
        "dbname": "PGDATABASE", "passfile": "PGPASSFILE", "application_name": "PGAPPNAME",
        "connect_timeout": "PGCONNECT_TIMEOUT", "options": "PGOPTIONS",
        "target_session_attrs": "PGTARGETSESSIONATTRS",
        "load_balance_hosts": "PGLOADBALANCEHOSTS", "channel_binding": "PGCHANNELBINDING",
        "require_auth": "PGREQUIREAUTH", "requirepeer": "PGREQUIREPEER", "sslmode": "PGSSLMODE",
        "sslnegotiation": "PGSSLNEGOTIATION", "sslsni": "PGSSLSNI", "sslrootcert": "PGSSLROOTCERT",
        "sslcert": "PGSSLCERT", "sslkey": "PGSSLKEY", "sslcrl": "PGSSLCRL", "sslcrldir": "PGSSLCRLDIR",
        "ssl_min_protocol_version": "PGSSLMINPROTOCOLVERSION",
        "ssl_max_protocol_version": "PGSSLMAXPROTOCOLVERSION", "gssencmode": "PGGSSENCMODE",
        "krbsrvname": "PGKRBSRVNAME", "gsslib": "PGGSSLIB", "gssdelegation": "PGGSSDELEGATION",
    }
)  # fmt: skip
# These options have no environment variable, so child processes get them from a service file. They detect a
# peer that disappears during a dump after two minutes instead of the kernel's two hours.
SERVICE_ONLY = MappingProxyType(
    {
        "keepalives": "1", "keepalives_idle": "60", "keepalives_interval": "20", "keepalives_count": "3",
        "tcp_user_timeout": "0",
    }
)  # fmt: skip
CONNECT_SECONDS = 15
# Defaults for the options where libpq rejects an empty value.
EXPLICIT_DEFAULTS = MappingProxyType({"sslcertmode": "allow", "client_encoding": "UTF8"})
NO_EXPLICIT_DEFAULT = frozenset({"service", "servicefile", "min_protocol_version", "max_protocol_version"})


@dataclass(frozen=True)
class Conninfo:
    """The connection parameters for one database.

    As in libpq, `host` and `port` may be comma-separated lists. `options` holds additional libpq keywords.
    With `ssh`, connections go through a tunnel, and the hosts are as seen from the SSH server. The repr
    contains no secrets.
    """

    host: str
    port: str
    user: str
    dbname: str
    password: str = field(repr=False)
    options: Mapping[str, str] = field(default_factory=dict)
    ca_pem: str = field(default="", repr=False)
    cert_pem: str = field(default="", repr=False)
    key_pem: str = field(default="", repr=False)
    trusted: bool = False
    ssh: SshLogin | None = None

    @classmethod
    def parse(
        cls,
        text: str,
        *,
        ca_pem: str = "",
        cert_pem: str = "",
        key_pem: str = "",
        sslmode: str = "",
        trusted: bool = False,
        ssh: SshLogin | None = None,
    ) -> Conninfo:
        """Build connection parameters from a URL and TLS settings, or raise `InvalidConninfo`.

        The TLS arguments override the URL. Without a mode, certificates imply the safest that they allow.
        `trusted`, which is set when the owner is a superuser, allows Unix
        sockets and options that read the worker's files.
        """
        values = url.parse_url(text, trusted=trusted)
        if sslmode and sslmode not in url.SSLMODES:
            raise InvalidConninfo("The TLS mode must be one of: " + ", ".join(url.SSLMODES) + ".")
        host, port = values.pop("host", ""), values.pop("port", "5432")
        user, dbname, password = values.pop("user"), values.pop("dbname"), values.pop("password", "")
        options = {**values, **({"sslmode": sslmode} if sslmode else {})}
        ca_pem, cert_pem, key_pem = ca_pem.strip(), cert_pem.strip(), key_pem.strip()
        # libpq's default, prefer, would log in without TLS if the certificates do not fit.
        if ca_pem or options.get("sslrootcert"):
            options.setdefault("sslmode", "verify-full")
        elif cert_pem or options.get("sslcert"):
            options.setdefault("sslmode", "require")
        _check_tls(options, ca_pem, cert_pem, key_pem)
        if ssh:
            _check_tunnel(host, options.get("hostaddr", ""))
        return cls(host, port, user, dbname, password, options, ca_pem, cert_pem, key_pem, trusted, ssh)

    @property
    def host_label(self) -> str:
        """Return the comma-separated hosts for display, such as "host:port" or "[::1]:5432".

        A socket is shown as its directory, followed by the port if that is not 5432. A tunnel adds
        " via " and its SSH server.
        """
        return self._hosts() + (f" via {self.ssh.address.server}" if self.ssh else "")

    @property
    def server(self) -> frozenset[tuple[str, ...]]:
        """Return the normalized (host, port) pairs, which identify a server without connecting.

        A tunnel adds its SSH server to each, because the same address means another machine behind each.
        """
        address = self.ssh.address if self.ssh else None
        via = [replace(address, host=_canonical_host(address.host)).server] if address else []
        return frozenset((_canonical_host(host), port.lstrip("0"), *via) for host, port in self._addresses())

    @property
    def forwards(self) -> list[tuple[str, str]]:
        """Return the (host, port) pairs to which an SSH server must connect for a tunnel."""
        addresses = self._addresses()
        numeric = self.options.get("hostaddr", "").split(",") + [""] * len(addresses)
        return [(given or host, port) for (host, port), given in zip(addresses, numeric, strict=False)]

    @property
    def secrets(self) -> tuple[str, ...]:
        """Return the values that must be masked in logs."""
        return (self.password,) if self.password else ()

    def masked(self) -> str:
        """Return the URL for display, with the password masked."""
        hosts = self._hosts()
        if not {"/", "@", "%"}.isdisjoint(hosts):
            hosts = ",".join(quote(host, safe=":[]") for host in hosts.split(","))
        return self._url(MASK if self.password else "", hosts)

    def url(self) -> str:
        """Return the URL including the password, for encrypted storage. Certificates are not included."""
        hosts = ",".join(
            f"[{quote(host, safe=':')}]:{port}" if ":" in host else f"{quote(host, safe='')}:{port}"
            for host, port in self._addresses()
        )
        return self._url(quote(self.password, safe=""), hosts)

    def _url(self, password: str, hosts: str) -> str:
        login = quote(self.user, safe="") + (f":{password}" if password else "")
        query = f"?{urlencode(self.options, safe=',/', quote_via=quote)}" if self.options else ""
        return f"postgresql://{login}@{hosts}/{quote(self.dbname, safe='')}{query}"

    def _hosts(self) -> str:
        return ",".join(_format_address(host, port) for host, port in self._addresses())

    def _addresses(self) -> list[tuple[str, str]]:
        hosts = (self.host or self.options["hostaddr"]).split(",")
        ports = self.port.split(",")
        ports = ports * len(hosts) if len(ports) == 1 else ports
        return [(host, port or "5432") for host, port in zip(hosts, ports, strict=True)]

    def replace_database(self, name: str) -> Conninfo:
        """Return a copy that connects to another database on the same server."""
        return replace(self, dbname=name)

    def split_hosts(self) -> dict[str, Conninfo]:
        """Return a copy for each host, by "host:port", that accepts it as a primary or a standby."""
        hosts = {}
        for (name, port), (address, _) in zip(self._addresses(), self.forwards, strict=True):
            options = {**self.options, "target_session_attrs": "any", "hostaddr": address}
            if address == name:
                del options["hostaddr"]
            hosts[_format_address(address, port)] = replace(self, host=name, port=port, options=options)
        return hosts

    def host_reached(self, session: psycopg.ConnectionInfo, folder: Path | None) -> str:
        """Return the key in `split_hosts` of a session's host. With a tunnel, pass the session's `folder`."""
        if self.ssh and folder:
            ports = tunnel_for(folder, self.ssh, self.forwards).ports
            return _format_address(*self.forwards[ports.index(session.port)])
        for host, port in self.forwards:
            if host in (session.host, session.hostaddr) and int(port) == session.port:
                return _format_address(host, port)
        return _format_address(session.host, str(session.port))

    def pinned_to(self, session: psycopg.ConnectionInfo, folder: Path) -> Conninfo:
        """Return a copy that connects only to the host, and the address of it, that a session reached."""
        options = dict(self.options)
        if self.ssh:
            index = tunnel_for(folder, self.ssh, self.forwards).ports.index(session.port)
            host, port = self._addresses()[index]
            address, _ = self.forwards[index]
        else:
            host, port, address = session.host, str(session.port), session.hostaddr
        options.pop("hostaddr", None)
        if address and address != host:
            options["hostaddr"] = address
        return replace(self, host=host, port=port, options=options)

    def with_connect_timeout(self, seconds: int) -> Conninfo:
        """Return a copy that spends at most about `seconds` trying all hosts.

        libpq applies connect_timeout to each host separately, with a minimum of two seconds.
        """
        requested = int(self.options.get("connect_timeout", CONNECT_SECONDS))
        each = max(min(requested, seconds // len(self.host_label.split(","))), 2)
        return replace(self, options={**self.options, "connect_timeout": str(each)})

    def environment(self, folder: Path, application_name: str) -> dict[str, str]:
        """Return the complete environment for a child process: PATH, LC_ALL and libpq's variables.

        The files that the variables refer to are written to `folder`, which must be private to the job. The
        caller adds `Toolset.environment()`. Raise `TunnelFailed`.
        """
        values = self._keywords(folder, application_name)
        if tunnel := self._open_tunnel(folder):
            # A tunnel accepts every connection, so libpq would not move on from a host that is down.
            values |= self._through(tunnel, tunnel.answered)
        environment = {"PATH": os.defpath, "LC_ALL": "C"}
        environment |= {ENVIRONMENT[name]: value for name, value in values.items() if name in ENVIRONMENT}
        service = "".join(f"{name}={values[name]}\n" for name in SERVICE_ONLY)
        environment["PGSERVICEFILE"] = _write_private_file(folder / "service.conf", f"[pgbr]\n{service}")
        environment["PGSERVICE"] = "pgbr"
        if not self.trusted:
            # Before version 16, this is the only way to keep libpq from using the worker's Kerberos ticket.
            environment["KRB5CCNAME"] = f"FILE:{folder / 'none'}"
        return environment

    def connect(self, folder: Path, application_name: str) -> psycopg.Connection[tuple[object, ...]]:
        """Open an autocommit connection without prepared statements, or raise `ConnectionFailed`.

        The one default that cannot be disabled here is a service set by this process's PGSERVICE. It can add
        keepalive settings, but never a secret. No statement is sent, because the caller has yet to set a
        deadline and rule out a pooler. It then calls `pin_settings`, or uses only `read_only_transaction`.
        """
        values = self._keywords(folder, application_name)
        if self.password:
            values["password"] = self.password
        if tunnel := self._open_tunnel(folder):
            values |= self._through(tunnel)
        log_position = tunnel.log_position() if tunnel else 0
        try:
            session = psycopg.connect(
                make_conninfo("", **_with_explicit_defaults(values)), autocommit=True, prepare_threshold=None
            )
        except psycopg.Error as error:
            text = mask_secrets(str(error), self.secrets)
        else:
            session.adapters.register_loader("timestamptz", UtcLoader)
            if tunnel:
                tunnel.answered = tunnel.ports.index(session.info.port)
            return session
        if tunnel and (failure := tunnel.explain_failure(log_position)):
            raise failure
        # Raise outside the handler so that psycopg's unmasked error is not chained to this one.
        where = f'{self.host_label}, database "{self.dbname}", as "{self.user}"'
        start = "The SSH tunnel is open, but PostgreSQL failed at" if tunnel else "Cannot connect to"
        reason = format_login_error(text, self.user, self.dbname)
        raise login_failure(f"{start} {where}: {reason}", text, self.dbname)

    def _open_tunnel(self, folder: Path) -> Tunnel | None:
        if self.ssh is None:
            return None
        tunnel = tunnel_for(folder, self.ssh, self.forwards)
        tunnel.open(int(self.options.get("connect_timeout", CONNECT_SECONDS)))
        return tunnel

    def _through(self, tunnel: Tunnel, only: int | None = None) -> dict[str, str]:
        """Return the keywords that lead into a tunnel: for all hosts, or for the one with the index `only`.

        `host` keeps the real names, against which libpq verifies the server's certificate.
        """
        chosen = range(len(tunnel.ports)) if only is None else [only]
        return {
            "host": ",".join(self._addresses()[index][0] for index in chosen),
            "hostaddr": ",".join(LOOPBACK for _ in chosen),
            "port": ",".join(str(tunnel.ports[index]) for index in chosen),
        }

    def _keywords(self, folder: Path, application_name: str) -> dict[str, str]:
        """Return all libpq connection parameters except the password.

        The password file and TLS files that they refer to are written to `folder`.
        """
        values = {
            "connect_timeout": str(CONNECT_SECONDS),
            "sslmode": "prefer",
            "gssencmode": "disable",
            **SERVICE_ONLY,
            **{name: str(folder / "none") for name in ("sslrootcert", "sslcert", "sslkey", "sslcrl")},
            "require_auth": "!sspi" if self.trusted else "!gss,!sspi",
            **self.options,
            "port": self.port,
            "user": self.user,
            "dbname": self.dbname,
            "application_name": application_name,
        }
        if self.host:
            values["host"] = self.host
        return values | self._write_files(folder, values)

    def _write_files(self, folder: Path, values: Mapping[str, str]) -> dict[str, str]:
        escaped = self.password.replace("\\", "\\\\").replace(":", "\\:")
        written = {"sslrootcert": tls.system_ca_bundle()} if values["sslrootcert"] == "system" else {}
        if self.password or "passfile" not in values:
            line = f"*:*:*:*:{escaped}\n" if self.password else ""
            written["passfile"] = _write_private_file(folder / "passfile", line)
        material = {"sslrootcert": self.ca_pem, "sslcert": self.cert_pem, "sslkey": self.key_pem}
        for keyword, text in material.items():
            if text:
                written[keyword] = _write_private_file(folder / f"{keyword}.pem", text + "\n")
        return written


def _format_address(host: str, port: str) -> str:
    if host.startswith(("/", "@")):
        return host if port == "5432" else f"{host}:{port}"
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _canonical_host(host: str) -> str:
    """Normalize a host name or address, mapping 127.0.0.1 and ::1 to "localhost"."""
    name = host if host.startswith(("/", "@")) else host.lower().rstrip(".")
    with suppress(ValueError):
        name = str(ip_address(name.partition("%")[0]))
    return "localhost" if name in ("127.0.0.1", "::1") else name


def _check_tunnel(host: str, hostaddr: str) -> None:
    if any(name.startswith(("/", "@")) for name in f"{host},{hostaddr}".split(",")):
        raise InvalidConninfo(
            "An SSH tunnel cannot lead to a Unix socket. Use the host localhost for PostgreSQL on the SSH "
            "server itself."
        )
    if host and hostaddr and host.count(",") != hostaddr.count(","):
        raise InvalidConninfo("The URL must specify one hostaddr for each host.")


def _check_tls(options: Mapping[str, str], ca_pem: str, cert_pem: str, key_pem: str) -> None:
    tls.validate_pem(ca_pem, cert_pem, key_pem)
    mode = options.get("sslmode", "prefer")
    if (ca_pem or cert_pem) and mode == "disable":
        raise InvalidConninfo(
            "TLS certificates were given, but sslmode=disable sends everything unencrypted."
        )
    if mode.startswith("verify") and not (ca_pem or options.get("sslrootcert")):
        raise InvalidConninfo(
            f"sslmode={mode} verifies the server's certificate. Provide the CA certificate, or add "
            "sslrootcert=system if a public CA signed it."
        )
    if options.get("sslrootcert") == "system" and not ca_pem and mode != "verify-full":
        raise InvalidConninfo("sslrootcert=system needs sslmode=verify-full.")


def _with_explicit_defaults(values: Mapping[str, str]) -> dict[str, str]:
    """Return `values` with explicit defaults for keywords that libpq would read from PG* variables."""
    explicit: dict[str, str] = {}
    for option in pq.Conninfo.get_defaults():
        name = option.keyword.decode()
        if name in values:
            explicit[name] = values[name]
        elif option.envvar and name not in NO_EXPLICIT_DEFAULT:
            explicit[name] = EXPLICIT_DEFAULTS.get(name) or (option.compiled or b"").decode()
    return explicit


def _write_private_file(path: Path, text: str) -> str:
    """Write a file with mode 0600 and return its path.

    The file is replaced atomically, because a child process may be reading it.
    """
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
    temporary.replace(path)
    return str(path)
