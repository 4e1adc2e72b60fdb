"""Refuses a value that does not match the schema."""

from __future__ import annotations

from pathlib import Path

import msgspec
from jsonschema.exceptions import SchemaError
from jsonschema.validators import validator_for
from referencing import Registry

from revstore.errors import ConfigError
from revstore.interfaces.policy import Policy, Refusal, StoreReader, WriteRequest
from revstore_validjson.declarations import Options


class SchemaPolicy(Policy):
    def __init__(self, options: Options) -> None:
        self.prefixes = [options.prefix.encode()]
        try:
            text = Path(options.schema).read_bytes() if options.schema else b"{}"
            schema = msgspec.json.decode(text, type=dict)
            validator = validator_for(schema)
            validator.check_schema(schema)
        except (OSError, ValueError, msgspec.DecodeError, SchemaError) as error:
            raise ConfigError(f"cannot use {options.schema}: {error}") from error
        # With an empty registry, no reference is fetched from the network.
        self._validator = validator(schema, registry=Registry())

    def check(self, write: WriteRequest, store: StoreReader) -> None:
        for put in write.puts:
            key = put.key.decode(errors="replace")
            try:
                document = msgspec.json.decode(put.value)
                error = next(self._validator.iter_errors(document), None)
            except (msgspec.DecodeError, UnicodeError, RecursionError):
                raise Refusal(f"the value of {key} is not JSON") from None
            if error is not None:
                # The error's own message quotes the value, and reasons reach logs.
                rule = f"{error.validator}: {error.validator_value}"
                raise Refusal(f"{key} breaks a rule at {error.json_path} ({rule})")
