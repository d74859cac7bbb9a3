"""The Helm chart's values and what they render."""

from __future__ import annotations

import re

import pytest
import yaml

from jobs.worker.queue_process import CLEANUP_SECONDS
from pgbr import __version__, gunicorn_config
from tests.deploy.chart import CHART, Manifest, every_option, helm, pod_spec, render, variables
from tests.servers import CHECKOUT

pytestmark = pytest.mark.slow  # It downloads Helm.

SECRETS = {"pgbr": dict.fromkeys(["DATABASE_URL", "SECRET_KEY", "ENCRYPTION_KEY"], "secret")}
WEB, WORKER, HOOK = "Deployment/pgbr-web", "Deployment/pgbr-worker", "Job/pgbr-migrate"


@pytest.mark.parametrize("values", [{}, every_option()], ids=["defaults", "every option"])
def test_chart_passes_lint_and_generates_no_secrets(values: Manifest) -> None:
    done = helm("lint", "--strict", CHART, values=values)
    assert done.returncode == 0, done.stdout
    objects = render(values)
    assert objects == render(values)
    assert "Secret" not in {one["kind"] for one in objects.values()}


def test_every_option_has_a_value_in_the_test_file() -> None:
    defaults, given = yaml.safe_load((CHART / "values.yaml").read_text()), every_option()
    assert defaults.keys() - given.keys() == {"existingConfigMap"}
    for name, default in defaults.items():
        if isinstance(default, dict) and name != "podSecurityContext":
            assert [key for key in default if given[name].get(key, default[key]) == default[key]] == []


def example(heading: str) -> Manifest:
    """Return the values under a heading of the manual."""
    section = (CHECKOUT / "docs" / "kubernetes.md").read_text().split(f"## {heading}\n")[1]
    return dict(yaml.safe_load(re.findall(r"(?s)```yaml\n(.*?)```", section)[0]))


def from_secret(name: str, key: str) -> Manifest:
    return {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}


def test_values_in_the_manual_render() -> None:
    assert {"Ingress/pgbr", "ConfigMap/pgbr"} <= render(example("Install")).keys()


def test_variables_can_come_from_any_secret_and_key() -> None:
    values = example("Variables from other Secrets") | {"serviceMonitor": {"enabled": True}}
    values["env"] |= {"SHOP_URL": from_secret("shop", "uri"), "METRICS_TOKEN": from_secret("007", "on")}
    secrets = {
        "pgbr": {"SECRET_KEY": "a", "ENCRYPTION_KEY": "b"}, "pgbr-db-app": {"uri": "own"},
        "shop": {"uri": "shop"}, "007": {"on": "token"},
    }  # fmt: skip
    objects = render(values)
    for name in (WEB, WORKER, HOOK):
        found = variables(objects[name], secrets)
        assert (found["DATABASE_URL"], found["SHOP_URL"], found["METRICS_TOKEN"]) == ("own", "shop", "token")
        names = [entry["name"] for entry in pod_spec(objects[name])["containers"][0]["env"]]
        assert len(names) == len(set(names))
    (endpoint,) = objects["ServiceMonitor/pgbr"]["spec"]["endpoints"]
    assert endpoint["authorization"]["credentials"] == {"name": "007", "key": "on"}


@pytest.mark.parametrize(
    ("size", "limit"),
    [
        ("200Gi", 200 * 2**30),
        ("1.5Ti", 3 * 2**39),
        ("500M", 5 * 10**8),
        ("2.0e+9", 2 * 10**9),
        ("1Ei", 2**53),
    ],
)
def test_pgbr_is_given_the_limit_of_an_empty_dir_but_not_of_a_claim(size: str, limit: int) -> None:
    claim = {"size": "1Gi", "storageClass": "fast"}
    objects = render({"worker": {"scratch": {"size": size}}, "web": {"scratch": claim}})
    found = [variables(objects[name], SECRETS).get("PGBR_HOME_MAX_BYTES") for name in (WORKER, WEB, HOOK)]
    assert found == [str(limit), None, str(2**30)]  # The hook never has a claim.


def test_route_leads_from_the_gateway_to_the_service() -> None:
    values = example("Gateway API") | {"baseUrl": "https://Example.com:8443/pgbr/", "service": {"port": 80}}
    rule = {
        "matches": [{"path": {"type": "PathPrefix", "value": "/pgbr"}}],
        "backendRefs": [{"name": "pgbr-web", "port": 80}],
    }
    assert render(values)["HTTPRoute/pgbr"]["spec"] == {
        "parentRefs": values["httpRoute"]["parentRefs"],
        "hostnames": ["example.com"],
        "rules": [rule | {"timeouts": {"request": "0s"}}],
    }
    values["httpRoute"]["requestTimeout"] = ""
    assert render(values)["HTTPRoute/pgbr"]["spec"]["rules"] == [rule]
    assert "HTTPRoute/pgbr" not in render({"httpRoute": None})


def test_hook_can_have_an_account_that_is_created_before_it() -> None:
    values = example("Service account")
    objects = render(values)
    account = objects[f"ServiceAccount/{pod_spec(objects[HOOK])['serviceAccountName']}"]
    annotations = account["metadata"]["annotations"]
    assert annotations["helm.sh/hook"] == objects[HOOK]["metadata"]["annotations"]["helm.sh/hook"]
    assert int(annotations["helm.sh/hook-weight"]) < 0
    assert values["serviceAccount"]["annotations"].items() <= annotations.items()
    assert pod_spec(objects[WORKER])["serviceAccountName"] == "pgbr"


def test_values_for_openshift_leave_the_ids_to_the_cluster() -> None:
    objects = render(example("User ID and OpenShift"))
    for name in (WEB, WORKER, HOOK):
        context = pod_spec(objects[name])["securityContext"]
        assert context.keys() == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}


def test_pods_have_a_read_only_root_and_no_local_storage_or_service_links() -> None:
    objects = render({})
    for workload in (objects[name] for name in (WEB, WORKER, HOOK)):
        spec = pod_spec(workload)
        assert spec["containers"][0]["image"] == f"pgbr:{__version__}"
        assert spec["containers"][0]["securityContext"]["readOnlyRootFilesystem"]
        assert (spec["enableServiceLinks"], spec["automountServiceAccountToken"]) == (False, False)
        assert variables(workload, SECRETS)["DISABLE_LOCAL_STORAGE"] == "true"


def test_service_selects_only_web_pods_and_the_monitor_selects_the_service() -> None:
    objects = render(every_option())
    service, monitor = objects["Service/pgbr-web"], objects["ServiceMonitor/pgbr"]["spec"]
    labels = {name: objects[name]["spec"]["template"]["metadata"]["labels"] for name in (WEB, WORKER, HOOK)}
    assert [name for name in labels if service["spec"]["selector"].items() <= labels[name].items()] == [WEB]
    assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    job = service["metadata"]["labels"][monitor["jobLabel"]]
    assert f'up{{job="{job}"}}' in (CHECKOUT / "deploy" / "prometheus" / "alerts.yml").read_text()


@pytest.mark.parametrize("seconds", [0, 30, 2_000_000])
def test_grace_periods_exceed_the_shutdown_times(seconds: int) -> None:
    objects = render({"worker": {"shutdownGraceSeconds": seconds}})
    assert variables(objects[WORKER], SECRETS)["SHUTDOWN_GRACE_SECONDS"] == str(seconds)
    assert pod_spec(objects[WORKER])["terminationGracePeriodSeconds"] > seconds + 2 * CLEANUP_SECONDS
    web = pod_spec(objects[WEB])
    delay = int(web["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][-1])
    assert web["terminationGracePeriodSeconds"] > delay + gunicorn_config.graceful_timeout


def test_numbers_and_booleans_become_plain_text() -> None:
    env = {"A": 107374182400, "B": False, "C": 0, "D": 0.5, "E": 'a: "b"\n&', "F": None}
    found = variables(render({"env": env})[WORKER], SECRETS)
    assert [found.get(name) for name in env] == ["107374182400", "false", "0", "0.5", env["E"], None]


def test_replicas_can_be_zero_or_left_to_an_autoscaler() -> None:
    objects = render({"web": {"replicas": None}, "worker": {"replicas": 0}})
    assert [objects[name]["spec"].get("replicas") for name in (WEB, WORKER)] == [None, 0]


@pytest.mark.parametrize(
    ("url", "origin", "path"),
    [
        ("http://example.com", "http://example.com", "/"),
        ("https://Example.com:443/", "https://example.com", "/"),
        ("https://example.com:8443/tools/pgbr/", "https://example.com:8443", "/tools/pgbr"),
    ],
)
def test_base_url_sets_the_host_origin_and_ingress_path(url: str, origin: str, path: str) -> None:
    objects = render({"baseUrl": url, "ingress": {"enabled": True}})
    found, (rule,) = variables(objects[WEB], SECRETS), objects["Ingress/pgbr"]["spec"]["rules"]
    assert (found["ALLOWED_HOSTS"].split(",")[0], found["CSRF_TRUSTED_ORIGINS"]) == ("example.com", origin)
    assert (rule["host"], rule["http"]["paths"][0]["path"]) == ("example.com", path)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"workers": {"replicas": 2}}, "workers"),
        ({"image": {"tag": 1.10}}, "tag"),
        ({"ingress": {"enabled": "false"}}, "enabled"),
        ({"baseUrl": "example.com"}, "baseUrl"),
        ({"existingSecret": ""}, "existingSecret"),
        ({"ingress": {"enabled": True}}, "Set baseUrl"),
        ({"baseUrl": "http://example.com", "ingress": {"enabled": True, "tlsSecret": "a"}}, "https://"),
        ({"env": {"SHUTDOWN_GRACE_SECONDS": 600}}, "Set worker.shutdownGraceSeconds"),
        ({"env": {"ENCRYPTION_KEY": "a"}}, "Put it in the Secret"),
        ({"env": {"DISABLE_LOCAL_STORAGE": False}}, "deleted with their pod"),
        ({"env": {"PORT": from_secret("a", "b")}}, "Set service.port"),
        ({"env": {"A": {"valueFrom": {"secretKeyRef": {"name": "a"}}}}}, "key"),
        ({"worker": {"scratch": {"size": "20GB"}}}, "500Mi or 20Gi"),
        ({"httpRoute": {"enabled": True}}, "Set baseUrl"),
        ({"baseUrl": "http://example.com", "httpRoute": {"enabled": True}}, "Set httpRoute.parentRefs"),
        ({"config": "a", "existingConfigMap": "b"}, "Set only one"),
        ({"worker": {"scratch": {"storageClass": "fast"}}}, "Set worker.scratch.size"),
    ],
)
def test_invalid_values_are_refused(values: Manifest, message: str) -> None:
    done = helm("template", CHART, values=values)
    assert done.returncode == 1
    assert message in done.stderr
