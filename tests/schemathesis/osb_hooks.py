"""Hooks of `./x test osb`: apply osb-exceptions.txt, steer requests to objects that exist, and log the responses."""

import collections
import pathlib

import schemathesis

# The instance and the binding that each operation works on; tests/src/bin/osb-check.rs creates them.
TARGETS = {
    "serviceInstance.provision": ("new-{}", None),
    "serviceInstance.update": ("updated", None),
    "serviceInstance.deprovision": ("deleted", None),
    "serviceBinding.binding": ("stable", "new-{}"),
    "serviceBinding.unbinding": ("stable", "deleted"),
}
sent = collections.Counter()


@schemathesis.hook
def before_load_schema(context, document):
    operations = {it["operationId"]: it for path in document["paths"].values() for it in path.values()}
    schemas = document["components"]["schemas"]
    bodies = [schema["properties"] for name, schema in schemas.items() if name.endswith(("RequestBody", "Request"))]
    for kind, subject, detail in exceptions():
        if kind == "status":
            responses = operations[detail]["responses"]
            assert subject not in responses, f"the file lists {subject} for {detail}: remove the exception"
            error = {"schema": {"$ref": "#/components/schemas/Error"}}
            responses[subject] = {"description": "exception", "content": {"application/json": error}}
        elif kind in ("unread", "null"):
            having = [fields for fields in bodies if subject in fields]
            assert having, f"no request has the field {subject}: remove the exception"
            for fields in having:
                schema = fields[subject]
                schema = schemas[schema["$ref"].rsplit("/")[-1]] if "$ref" in schema else schema
                fields[subject] = {} if kind == "unread" else schema | {"nullable": True}


@schemathesis.hook
def after_load_schema(context, schema):
    if any(kind == "extra" for kind, _, _ in exceptions()):
        schema.config.generation.update(allow_extra_parameters=False)


def exceptions():
    lines = pathlib.Path(__file__).with_name("osb-exceptions.txt").read_text().splitlines()
    return [line.split()[:3] for line in lines if line and not line.startswith("#")]


def operation_id(case):
    return case.operation.definition.raw["operationId"]


@schemathesis.hook
def before_call(context, case, kwargs):
    """Every other valid request gets real IDs. Invalid requests stay as they are, so that they stay invalid."""
    if case.meta is None or not case.meta.generation.mode.is_positive:
        return
    name = operation_id(case)
    sent[name] += 1
    number, is_steered = divmod(sent[name], 2)
    if not is_steered:
        return
    instance, binding = TARGETS.get(name, ("stable", "stable"))
    for key, value in ("instance_id", instance), ("binding_id", binding):
        if key in (case.path_parameters or {}):
            # Few IDs, so that requests repeat.
            case.path_parameters[key] = value.format(number % 5)
    ids = {"service_id": "gatehouse-kubernetes", "plan_id": "clustered"}
    if case.method == "GET":
        (case.query or {}).pop("operation", None)
        return
    case.query = {"accepts_incomplete": "true", **(ids if case.method == "DELETE" else {})}
    if isinstance(case.body, dict):
        ignored = ("parameters", "maintenance_info", "predecessor_binding_id")
        case.body = {key: value for key, value in case.body.items() if key not in ignored} | ids
        if name == "serviceInstance.provision":
            case.body |= {"organization_guid": "org", "space_guid": "space"}
        if name == "serviceInstance.update":
            case.body["parameters"] = {"workers": 2 + number // 4 % 2}


@schemathesis.hook
def after_call(context, case, response):
    with open("responses", "a") as log:
        print(operation_id(case), response.status_code, file=log)
