"""The alert rules, under the labels that the Prometheus Operator derives from the PodMonitor."""

import json

from chart import DEPLOY, Failed, Machine, render, run

# The alert, its metric, the samples, and the namespaces for which it must fire. A sample has a
# cluster, that cluster's Kubernetes namespace, a namespace of Flotilla and a value.
CASES = [
    ("FlotillaTwoHomes", "flotilla_pd_home_open",
     [("east", "db-east", "orders", 1), ("west", "db-west", "orders", 1)], ["orders"]),
    ("FlotillaTwoHomes", "flotilla_pd_home_open",
     [("east", "db", "orders", 1), ("west", "db", "carts", 1)], []),
    ("FlotillaHomeWithoutLease", "flotilla_pd_home_leased",
     [("east", "db", "orders", 0), ("east", "db", "carts", 1)], ["orders"]),
]


def stored_labels(cluster, place, scraped, override):
    monitor = render({"podMonitor": {"enabled": True}, "cluster": {"name": cluster}}, place)
    endpoint = monitor["PodMonitor", "db"]["spec"]["podMetricsEndpoints"][0] | override
    meta = {"__meta_kubernetes_pod_name": "db-pd-0", "__meta_kubernetes_pod_container_name": "pd"}
    # The Operator's generatePodMonitorConfig sets these before the monitor's own relabelings.
    target = {"namespace": place, "container": "pd", "pod": "db-pd-0", "job": f"{place}/db",
              "endpoint": endpoint["port"]}
    for rule in endpoint["relabelings"]:
        assert rule.keys() <= {"targetLabel", "replacement", "sourceLabels"}, rule
        source = ";".join(meta[name] for name in rule.get("sourceLabels", []))
        target[rule["targetLabel"]] = rule.get("replacement", source)
    if endpoint.get("honorLabels"):
        return target | scraped
    return target | {f"exported_{k}" if k in target else k: v for k, v in scraped.items()}


def check(machine, case, override):
    alert, metric, samples, firing = case
    series = []
    for cluster, place, namespace, value in samples:
        labels = stored_labels(cluster, place, {"namespace": namespace}, override)
        labels = ",".join(f'{name}="{text}"' for name, text in labels.items())
        series.append({"series": f"{metric}{{{labels}}}", "values": f"{value}+0x5"})
    query = {
        "expr": f'count by (namespace) (ALERTS{{alertname="{alert}",alertstate="firing"}})',
        "eval_time": "3m",
        "exp_samples": [{"labels": f'{{namespace="{it}"}}', "value": 1} for it in firing],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    file = {"rule_files": [str(DEPLOY / "monitoring/alerts.yml")], "tests": [test]}
    run("promtool", "test", "rules", machine.write("test.yml", json.dumps(file)))


with Machine() as machine:
    for case in CASES:
        check(machine, case, {})
        try:
            check(machine, case, {"honorLabels": False})
        except Failed as error:
            assert "got:" in str(error), error
        else:
            raise AssertionError(f"passes without honorLabels too: {case}")
