"""The OpenAPI document describes every route of the broker, and no other."""

import pytest

from django_mqlite.http import openapi
from django_mqlite.http.rpcs import RPCS


@pytest.fixture
def document(client):
    response = client.http.get(f"{client.url}/openapi.json")
    assert response.status_code == 200
    assert response.headers["content-type"] == "application/json"
    return response.json()


@pytest.mark.rule("24.5")
def test_document_is_valid_openapi(document):
    validator = pytest.importorskip(
        "openapi_spec_validator", reason="NOT TESTED: openapi-spec-validator is absent"
    )

    errors = validator.OpenAPIV31SpecValidator(document).iter_errors()

    assert [error.message for error in errors] == []


@pytest.mark.rule("24.5")
def test_document_has_every_rpc_and_no_other(document):
    posts = {path for path, item in document["paths"].items() if "post" in item}

    assert posts == set(RPCS)


@pytest.mark.rule("24.5")
def test_every_documented_route_exists(document, client):
    for path, item in document["paths"].items():
        (method,) = item
        response = client.http.request(
            method,
            client.url + path,
            headers=client.headers,
            content=b"" if method == "post" else None,
        )

        assert "no such path" not in response.text, path
        if method == "get":
            assert response.status_code == 200
        else:
            assert response.json().get("code") != "unimplemented"


@pytest.mark.rule("24.5")
def test_every_operation_needs_a_key_unless_it_says_so(document, client):
    for path, item in document["paths"].items():
        ((method, operation),) = item.items()
        response = client.http.request(method, client.url + path)

        expected = 401 if operation.get("security", document["security"]) else 200
        assert response.status_code == expected, path


@pytest.mark.rule("24.5")
def test_operations_have_summaries_and_unique_ids(document):
    operations = [operation for item in document["paths"].values() for operation in item.values()]

    assert all(operation["summary"].endswith(".") for operation in operations)
    assert len({operation["operationId"] for operation in operations}) == len(operations)


@pytest.mark.rule("24.5")
def test_response_of_an_rpc_has_the_documented_fields(document, client):
    queue = client.queue()
    schema = document["components"]["schemas"]["StatsResponse"]

    assert set(client.stats(queue)) == set(schema["properties"]) == set(schema["required"])


def fields_of(document):
    schemas = document["components"]["schemas"]
    return {
        f"{name}.{field}": value
        for name, schema in schemas.items()
        for field, value in schema["properties"].items()
    }


def objects_in(value):
    """Yield every JSON object in the value, at any depth."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from objects_in(item)


@pytest.mark.rule("24.5")
def test_every_integer_has_64_bits(document):
    integers = [value for value in objects_in(document) if value.get("type") == "integer"]

    assert {value.get("format") for value in integers} == {"int64"}


@pytest.mark.rule("24.5")
def test_no_field_has_a_default_that_would_make_it_required(document):
    assert [name for name, value in fields_of(document).items() if "default" in value] == []


@pytest.mark.rule("24.5")
def test_every_field_has_a_description_and_every_description_a_field(document):
    fields = fields_of(document)
    descriptions = {name: value.get("description") for name, value in fields.items()}

    assert [name for name, text in descriptions.items() if not text] == []
    assert [
        name for name, text in openapi.FIELDS.items() if text not in descriptions.values()
    ] == []


@pytest.mark.rule("24.5")
def test_no_schema_is_named_like_the_go_helpers_of_another(document):
    names = set(document["components"]["schemas"])

    helpers = {prefix + name for name in names for prefix in ("New", "Nullable", "NewNullable")}

    assert names & helpers == set()


@pytest.mark.rule("24.5")
def test_schemas_of_responses_allow_further_fields(document):
    schemas = document["components"]["schemas"]
    parts = [
        operation["responses"] for item in document["paths"].values() for operation in item.values()
    ]
    names = set()
    while parts:
        references = {value["$ref"] for value in objects_in(parts.pop()) if "$ref" in value}
        found = {reference.rpartition("/")[2] for reference in references} & schemas.keys() - names
        names |= found
        parts += [schemas[name] for name in found]

    assert "Message" in names
    assert [name for name in names if schemas[name].get("additionalProperties") is False] == []
