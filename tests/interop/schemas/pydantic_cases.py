"""Prints Pydantic's schemas as JSON, with values that their models accept and one that they refuse."""

import json
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address, IPv6Network
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import pydantic
from pydantic import BaseModel, Field


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Paid(BaseModel):
    kind: Literal["paid"]
    total: float


class Sent(BaseModel):
    kind: Literal["sent", "resent"] = "sent"
    at: time


class Tree(BaseModel):
    name: str
    children: list["Tree"] = []


class Customer(BaseModel, extra="forbid"):
    first_name: str = Field(alias="firstName", description="The given name", examples=["Ada"])
    age: int = 0


PAID = {"kind": "paid", "total": 9}
# The name, the type, valid values, an invalid value and, optionally, the place that its refusal must name.
CASES = [
    ("int", Annotated[int, Field(gt=-5)], [0, 2**63, 10**30], -5),
    ("float", Annotated[float, Field(multiple_of=0.01)], [1, 0.07, 19.99], 0.001),
    ("bool", bool, [True, False], None),
    ("str", Annotated[str, Field(max_length=2)], ["", "ö😀"], "abc"),
    ("pattern", Annotated[str, Field(pattern=r"^[A-Z]{2}-\d+$")], ["DE-1"], "de-1"),
    ("bytes", bytes, ["a b"], 1),
    ("Base64Str", pydantic.Base64Str, ["aGk="], 1),
    ("Decimal", Decimal, [1.5, "1.50", "-0.001", "1E+3", "0.00000001"], []),
    ("money", Annotated[Decimal, Field(max_digits=6, decimal_places=2)], [12, "1234.50"], []),
    ("date", date, ["2026-02-28"], []),
    ("time", time, ["09:30:00", "09:30", "09:30:00.5Z"], []),
    ("datetime", datetime, ["2026-02-28T09:30:00", "2026-02-28 09:30:00+01:00"], []),
    ("timedelta", timedelta, ["PT1H5S", "PT0.5S", "-P1D"], []),
    ("time or int", time | int, ["09:30:00", 5], []),
    ("UUID", UUID, ["0e9f6a1c-7c1d-4f0b-9a55-3f2d1b6c8e70", "0e9f6a1c7c1d4f0b9a553f2d1b6c8e70"], 1),
    ("HttpUrl", pydantic.HttpUrl, ["https://example.com/a?ids[]=1", "https://example.com/wiki/Köln"], ""),
    ("EmailStr", pydantic.EmailStr, ["ada@example.com", "jörg@example.com"], 1),
    ("IPv4Address", IPv4Address, ["192.0.2.1"], []),
    ("IPv6Network", IPv6Network, ["2001:db8::/32"], []),
    ("Path", Path, ["a/b.txt"], 1),
    ("SecretStr", pydantic.SecretStr, ["text"], 1),
    ("Enum", Colour, ["red"], "green"),
    ("Literal", Literal[1, "a", None], [1, "a", None], 2),
    ("optional", Paid | None, [None, PAID], {"kind": "paid"}),
    ("tuple", tuple[str, int], [["a", 1]], ["a", 1, 2]),
    ("set", set[int], [[], [1, 2]], ["a"], "/0"),
    ("dict", dict[int, list[Any]], [{"1": [None, {}]}], {"1": 1}, "/1"),
    ("dict of enums", dict[Colour, int], [{"red": 1}], {"green": 1}),
    ("alias", Customer, [{"firstName": "Ada"}], {"firstName": "Ada", "other": 1}),
    ("recursion", Tree, [{"name": "a", "children": [{"name": "b"}]}], {"name": "a", "children": [{}]}, "/children/0"),
    ("union", Paid | Sent | None, [PAID, {"at": "09:30:00"}, None], {"kind": "resent", "at": []}, "/at"),
    (
        "tagged union",
        Annotated[Paid | Sent, Field(discriminator="kind")],
        [PAID, {"kind": "resent", "at": "09:30:00"}],
        {"kind": "paid", "total": "free"},
        "/total",
    ),
]


def describe(name, annotation, values, invalid, pointer=""):
    model = pydantic.create_model("Message", value=(annotation, ...))
    texts = [json.dumps({"value": value}) for value in values]
    # A publisher usually sends what the model writes, which may differ from what it read.
    written = [model.model_validate_json(text).model_dump_json(by_alias=True) for text in texts]
    refused = json.dumps({"value": invalid})
    try:
        model.model_validate_json(refused)
    except pydantic.ValidationError:
        schema = model.model_json_schema()
        return {"name": name, "schema": schema, "valid": texts + written, "invalid": refused, "pointer": pointer}
    raise AssertionError(f"{name} accepts {refused}")


print(json.dumps([describe(*case) for case in CASES]))
