"""Network faults between pgbr and the metadata database, the users' servers and S3."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from random import Random

from tests.chaos.faults.trouble import Fault, FaultCoordinator
from tests.proxy import Proxy

CLAIM = b"WITH due AS MATERIALIZED"
Choice = Mapping[str, Proxy]
S3_REQUESTS = [b"PUT ", b"POST ", b"DELETE ", b"uploads", b"uploadId"]


class NetworkFaults:
    """The network faults, injected through proxies.

    `metadata` has the proxies to the metadata database by client name, and `servers` has the proxies to the
    users' servers by server name. `store` is the proxy to the S3 server.
    """

    def __init__(
        self, troubles: FaultCoordinator, metadata: dict[str, Proxy], servers: dict[str, Proxy], store: Proxy
    ) -> None:
        self._troubles = troubles
        self._metadata = metadata
        self._servers = servers
        self._store = {"the store": store}
        self._all = [self._metadata, self._servers, self._store]

    def faults(self) -> dict[str, tuple[float, Fault]]:
        kinds = dict(zip(("metadata", "server", "store"), self._all, strict=True))
        found: dict[str, tuple[float, Fault]] = {}
        for kind, proxies in kinds.items():
            for does in (
                self.cut,
                self.refuse,
                self.stall,
                self.trickle,
                self.half_open_up,
                self.half_open_down,
            ):
                found[f"{kind}_{does.__name__}"] = (1.0, partial(does, proxies))
            found[f"{kind}_cut_in_answer"] = (1.0, partial(self.cut_in_answer, proxies))
        return found | {
            "metadata_lose_commit": (4.0, self.lose_commit),
            "metadata_lose_claim": (2.0, self.lose_claim),
            "server_lose_commit": (2.0, self.lose_server_commit),
            "store_answers_500": (1.5, partial(self.store_answers, 500)),
            "store_answers_503": (1.5, partial(self.store_answers, 503)),
            "store_lose_answer": (3.0, self.store_lose_answer),
            "store_half_request": (1.5, partial(self.store_half_body, True)),
            "store_half_response": (1.5, partial(self.store_half_body, False)),
        }

    # Any connection ------------------------------------------------------------------------------

    def cut(self, proxies: Choice, dice: Random) -> str:
        return self._troubles.lasting(proxies, dice, "cut", Proxy.cut, 0)

    def refuse(self, proxies: Choice, dice: Random) -> str:
        return self._troubles.lasting(proxies, dice, "cut", Proxy.refuse, dice.uniform(0.5, 7))

    def stall(self, proxies: Choice, dice: Random) -> str:
        return self._troubles.lasting(proxies, dice, "stall", Proxy.stall, dice.uniform(0.5, 9))

    def trickle(self, proxies: Choice, dice: Random) -> str:
        rate = dice.choice([400, 4_000, 40_000])
        return self._troubles.lasting(
            proxies, dice, "trickle", lambda proxy: proxy.trickle(rate), dice.uniform(2, 9)
        )

    def half_open_up(self, proxies: Choice, dice: Random) -> str:
        return self._half_open(proxies, dice, upwards=True)

    def half_open_down(self, proxies: Choice, dice: Random) -> str:
        return self._half_open(proxies, dice, upwards=False)

    def cut_in_answer(self, proxies: Choice, dice: Random) -> str:
        size = dice.choice([1, 500, 5_000, 50_000])
        return self._troubles.once(proxies, dice, "cut_after", lambda proxy: proxy.cut_after(size))

    # The metadata database and the users' servers ------------------------------------------------

    def lose_commit(self, dice: Random) -> str:
        return self._lose(self._metadata, dice, b"COMMIT")

    def lose_claim(self, dice: Random) -> str:
        workers = {name: proxy for name, proxy in self._metadata.items() if name != "web"}
        return self._lose(workers, dice, CLAIM)

    def lose_server_commit(self, dice: Random) -> str:
        return self._lose(self._servers, dice, b"COMMIT")

    # The object store ----------------------------------------------------------------------------

    def store_answers(self, status: int, dice: Random) -> str:
        times = dice.randrange(1, 6)
        return self._troubles.once(self._store, dice, "answer", lambda proxy: proxy.answer(status, times))

    def store_lose_answer(self, dice: Random) -> str:
        return self._lose(self._store, dice, dice.choice(S3_REQUESTS))

    def store_half_body(self, upwards: bool, dice: Random) -> str:
        return self._troubles.once(self._store, dice, "halve", lambda proxy: proxy.halve(upwards=upwards))

    def _lose(self, proxies: Choice, dice: Random, pattern: bytes) -> str:
        told = self._troubles.once(proxies, dice, "lose_answer", lambda proxy: proxy.lose_answer(pattern))
        return f"{told} to {pattern.decode().strip()}"

    def _half_open(self, proxies: Choice, dice: Random, *, upwards: bool) -> str:
        return self._troubles.lasting(
            proxies, dice, "swallow", lambda proxy: proxy.swallow(upwards=upwards), dice.uniform(1, 9)
        )
