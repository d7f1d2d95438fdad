"""Does for one pod what a kubelet would: makes its volumes, and prints the arguments for `podman run`, a line each.

Usage: pod.py MANIFESTS COMPONENT POD_NAME DIRECTORY

The claimed volume stays in DIRECTORY between starts. Absent: probes, hooks and limits; the caller acts as those.
"""

import base64
import os
import pathlib
import re
import shutil
import sys

import yaml

manifests, component, pod_name, directory = sys.argv[1:]
objects = [it for it in yaml.safe_load_all(pathlib.Path(manifests).read_text()) if it]
by_name = {(it["kind"], it["metadata"]["name"]): it for it in objects}
workload = next(it for it in objects if "template" in it.get("spec", {}) and it["metadata"]["name"].endswith(component))
pod = workload["spec"]["template"]["spec"]
(container,) = pod["containers"]
security = pod["securityContext"]


def value_of(variable, earlier):
    source = variable.get("valueFrom", {})
    if "fieldRef" in source:
        fields = {"metadata.name": pod_name, "metadata.namespace": "default", "status.podIP": "192.0.2.1"}
        return fields[source["fieldRef"]["fieldPath"]]
    if "configMapKeyRef" in source:
        key = source["configMapKeyRef"]
        return by_name["ConfigMap", key["name"]]["data"][key["key"]]
    return re.sub(r"\$\((\w+)\)", lambda name: earlier[name[1]], variable["value"])


def files_of(volume):
    if "configMap" in volume:
        data = by_name["ConfigMap", volume["configMap"]["name"]]["data"]
        return {name: text.encode() for name, text in data.items()}, 0o644
    if "secret" in volume:
        data = by_name["Secret", volume["secret"]["secretName"]]["data"]
        return {name: base64.b64decode(text) for name, text in data.items()}, volume["secret"]["defaultMode"]
    return {}, 0


def make_volume(name):
    """Volumes belong to root and to the pod's fsGroup."""
    path = pathlib.Path(directory, name)
    volume = next((it for it in pod["volumes"] if it["name"] == name), None)
    if volume:
        shutil.rmtree(path, ignore_errors=True)
    else:
        assert name in [claim["metadata"]["name"] for claim in workload["spec"]["volumeClaimTemplates"]], name
    path.mkdir(parents=True, exist_ok=True)
    os.chown(path, 0, security["fsGroup"])
    path.chmod(0o2775)
    files, mode = files_of(volume or {})
    for file, content in files.items():
        (path / file).write_bytes(content)
        (path / file).chmod(mode)
    return path


variables = {}
for variable in container["env"]:
    variables[variable["name"]] = value_of(variable, variables)

assert container["securityContext"]["readOnlyRootFilesystem"]
print("--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--security-opt=no-new-privileges", sep="\n")
print(f"--user={security['runAsUser']}:{security['runAsGroup']}")
for name, value in variables.items():
    print(f"--env={name}={value}")
for mount in container["volumeMounts"]:
    print(f"--volume={make_volume(mount['name'])}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
print(container["image"], *container["args"], sep="\n")
