"""Writes a Rust program that uses the whole public API of a release, given the rustdoc JSON of its crates.

The program compiles only while every path, signature, field, variant and trait implementation of the release is
unchanged. It matches enums and destructures structs exhaustively, so an added variant or field breaks it as well. Of
`#[doc(hidden)]` items, it uses only the paths.

Usage: generate.py kv.json kv_core.json ... > released.rs
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# rustdoc records where an item of another crate is defined, which can be a private module. Such items are found in the
# first of these modules that their path starts with, or else in the crate's root or a top-level module of `std`.
PUBLIC_MODULES = (
    "rmp_serde::decode",
    "rmp_serde::encode",
    "serde::de",
    "std::sync::atomic",
    "std::os::fd",
    "tokio::io",
    "tokio::net",
    "tokio::sync::mpsc",
    "tokio::sync::oneshot",
    "tokio::sync::watch",
    "tokio::sync",
    "tokio::time",
)
REEXPORTS = {
    ("humantime", "Error"): "humantime::DurationError",
    ("openraft", "Fatal"): "openraft::error::Fatal",
    ("openraft", "RaftLogStorage"): "openraft::storage::RaftLogStorage",
    ("openraft", "RaftStateMachine"): "openraft::storage::RaftStateMachine",
    ("rand", "StdRng"): "rand::rngs::StdRng",
}
CRATES = {"core": "std", "alloc": "std", "serde_core": "serde"}
# Implementations that stable Rust cannot name, or that depend on private details.
UNCHECKED_TRAITS = {
    "Freeze",
    "RefUnwindSafe",
    "StructuralPartialEq",
    "TrivialClone",
    "UnsafeUnpin",
    "UnwindSafe",
    "Drop",
    "FromRequest",
}


class UnnameableError(Exception):
    """A signature mentions a public type in a private module, which a program cannot write."""


def is_hidden(item: Json) -> bool:
    return "doc(hidden)" in json.dumps(item["attrs"])


def is_non_exhaustive(item: Json) -> bool:
    return "non_exhaustive" in json.dumps(item["attrs"])


def kind_of(tagged: Json | str) -> tuple[str, Any]:
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def renumber(value: Any, ids: dict[int, int], key: str = "") -> Any:
    """Replaces the IDs in a part of rustdoc's JSON, which is the value of `key`."""
    if isinstance(value, dict):
        return {name: renumber(inner, ids, name) for name, inner in value.items()}
    if isinstance(value, list):
        return [renumber(inner, ids, key) for inner in value]
    is_id = isinstance(value, int) and key in ("id", "fields", "implementations", "impls", "items", "tuple", "variants")
    return ids.get(value, -1) if is_id else value


class Api:
    """The items of the crate, and the paths that lead to them."""

    def __init__(self, crates: list[Json]) -> None:
        self.index: dict[int, Json] = {}
        self.definitions: dict[int, Json] = {}
        # Each file has its own IDs. An item that several crates mention gets one, by the path of its definition.
        shared: dict[str, int] = {}
        for number, crate in enumerate(crates):
            ids = {int(key): number << 32 | int(key) for key in [*crate["index"], *crate["paths"]]}
            for key, definition in crate["paths"].items():
                ids[int(key)] = shared.setdefault(f"{definition['kind']} {definition['path']}", ids[int(key)])
                self.definitions[ids[int(key)]] = definition
            for key, item in crate["index"].items():
                if item["crate_id"] == 0 or ids[int(key)] not in self.index:
                    self.index[ids[int(key)]] = renumber(item, ids)
        self.exports = sorted(self.walk(self.index[shared["module ['kv']"]], "kv", hidden=False))
        self.paths: dict[int, str] = {}
        self.documented: set[int] = set()
        for path, item, hidden in sorted(self.exports, key=lambda export: (export[2], len(export[0]))):
            self.paths.setdefault(item, path)
            if not hidden:
                self.documented.add(item)

    def walk(self, module: Json, prefix: str, *, hidden: bool) -> Iterator[tuple[str, int, bool]]:
        """Yields the path and ID of each item below `module`, and whether that path is hidden."""
        for child in (self.index[child] for child in module["inner"]["module"]["items"]):
            use = child["inner"].get("use")
            name, target = (use["name"], use["id"]) if use else (child["name"], child["id"])
            item = self.index.get(target)
            is_hidden_here = hidden or is_hidden(child) or bool(item and is_hidden(item))
            if use and use["is_glob"]:
                yield from self.walk(self.index[target], prefix, hidden=is_hidden_here)
                continue
            yield f"{prefix}::{name}", target, is_hidden_here
            if item and "module" in item["inner"]:
                yield from self.walk(item, f"{prefix}::{name}", hidden=is_hidden_here)

    def path_of(self, item: int) -> str:
        if item in self.paths:
            return self.paths[item]
        definition = self.definitions.get(item)
        if definition is None or definition["path"][0].split("_")[0] == "kv":
            raise UnnameableError
        crate, *modules, name = definition["path"]
        if (crate, name) in REEXPORTS:
            return REEXPORTS[crate, name]
        crate = CRATES.get(crate, crate)
        defined_in = "::".join([crate, *modules, ""])
        default = f"std::{modules[0]}" if crate == "std" else crate
        return f"{next((module for module in PUBLIC_MODULES if defined_in.startswith(f'{module}::')), default)}::{name}"


class Syntax:
    """Renders rustdoc's types as Rust source, with `Self` replaced."""

    def __init__(self, api: Api, self_type: str = "Self") -> None:
        self.api, self.self_type = api, self_type

    def type(self, tagged: Json) -> str:
        kind, inner = kind_of(tagged)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic":
                return self.self_type if inner == "Self" else str(inner)
            case "primitive":
                return "!" if inner == "never" else str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' * (len(inner) == 1)})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                target = self.type(inner["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) and " + " in target else target
                return f"&{inner['lifetime'] + ' ' if inner['lifetime'] else ''}{'mut ' * inner['is_mutable']}{target}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = [self.binder(bound) + self.path(bound["trait"]) for bound in inner["traits"]]
                return f"dyn {' + '.join(traits + [inner['lifetime']] * bool(inner['lifetime']))}"
            case "function_pointer":
                inputs = ", ".join(self.type(argument) for _, argument in inner["sig"]["inputs"])
                return f"{self.binder(inner)}fn({inputs}){self.output(inner['sig']['output'])}"
            case "qualified_path" if "generic" in inner["self_type"]:
                return f"{self.type(inner['self_type'])}::{inner['name']}"
            case "qualified_path":
                return f"<{self.type(inner['self_type'])} as {self.path(inner['trait'])}>::{inner['name']}"
        raise ValueError(f"unknown kind of type: {kind}")

    def output(self, output: Json | None) -> str:
        return f" -> {self.type(output)}" if output else ""

    def binder(self, owner: Json) -> str:
        names = [parameter["name"] for parameter in owner["generic_params"]]
        return f"for<{', '.join(names)}> " if names else ""

    def path(self, path: Json) -> str:
        name = self.api.path_of(path["id"])
        kind, inner = kind_of(path["args"] or "none")
        if kind == "parenthesized":
            return f"{name}({', '.join(map(self.type, inner['inputs']))}){self.output(inner['output'])}"
        arguments = []
        if kind == "angle_bracketed":
            for sort, argument in map(kind_of, inner["args"]):
                arguments.append(
                    self.type(argument) if sort == "type" else argument["expr"] if sort == "const" else argument
                )
            for constraint in inner["constraints"]:
                sort, binding = kind_of(constraint["binding"])
                value = f" = {self.type(binding['type'])}" if sort == "equality" else f": {self.bounds(binding)}"
                arguments.append(constraint["name"] + value)
        return f"{name}<{', '.join(arguments)}>" if arguments else name

    def bounds(self, bounds: list[Json]) -> str:
        rendered = []
        for kind, inner in map(kind_of, bounds):
            if kind == "trait_bound":
                rendered.append(self.binder(inner) + "?" * (inner["modifier"] == "maybe") + self.path(inner["trait"]))
            elif kind == "outlives":
                rendered.append(inner)
            else:
                rendered.append(f"use<{', '.join(kind_of(captured)[1] for captured in inner)}>")
        return " + ".join(rendered)

    def generics(self, *all_generics: Json) -> tuple[str, str]:
        """The parameter list and the `where` clause of several nested declarations."""
        parameters, predicates = [], []
        for generics in all_generics:
            for parameter in generics["params"]:
                name, (kind, inner) = parameter["name"], kind_of(parameter["kind"])
                if kind == "const":
                    parameters.append(f"const {name}: {self.type(inner['type'])}")
                elif kind == "lifetime" or not inner["is_synthetic"]:
                    bounds = " + ".join(inner["outlives"]) if kind == "lifetime" else self.bounds(inner["bounds"])
                    parameters.append(f"{name}: {bounds}" if bounds else name)
            for predicate in generics["where_predicates"]:
                kind, inner = kind_of(predicate)
                if kind == "lifetime_predicate":
                    predicates.append(f"{inner['lifetime']}: {' + '.join(inner['outlives'])}")
                    continue
                predicates.append(f"{self.binder(inner)}{self.type(inner['type'])}: {self.bounds(inner['bounds'])}")
        parameters.sort(key=lambda parameter: not parameter.startswith("'"))
        return angled(parameters), f" where {', '.join(predicates)}" if predicates else ""


def angled(names: list[str]) -> str:
    return f"<{', '.join(names)}>" if names else ""


def parameter_names(generics: Json, *, lifetimes: bool) -> list[str]:
    names = [parameter["name"] for parameter in generics["params"]]
    return [name for name in names if not name.startswith("impl ") and (lifetimes or not name.startswith("'"))]


def call(syntax: Syntax, path: str, function: Json, *outer_generics: Json) -> str:
    """A function with the released signature, which calls the current function."""
    parameters, where = syntax.generics(*outer_generics, function["generics"])
    inputs, output = function["sig"]["inputs"], function["sig"]["output"]
    types = [syntax.type(argument) for _, argument in inputs]
    returned = syntax.output(output)
    if inputs and inputs[0][0] == "self" and types[0].startswith("&") and not types[0].startswith("&'"):
        # Outside an `impl`, the elided lifetimes of the result are not those of `self`.
        types[0] = f"&'this {types[0][1:]}"
        returned = returned.replace("'_", "'this").replace("&", "&'this ").replace("&'this '", "&'")
        parameters = f"<'this, {parameters[1:]}" if parameters else "<'this>"
    explicit = parameter_names(function["generics"], lifetimes=False)
    arguments = ", ".join(f"a{position}" for position in range(len(types)))
    body = f"{path}{'::' * bool(explicit)}{angled(explicit)}({arguments}){'.await' * function['header']['is_async']}"
    qualifiers = "const " * function["header"]["is_const"] + "async " * function["header"]["is_async"]
    declared = ", ".join(f"a{position}: {argument}" for position, argument in enumerate(types))
    return f"{qualifiers}fn f{parameters}({declared}){returned}{where} {{ {body} }}"


def pattern(api: Api, path: str, item: Json) -> tuple[str, str]:
    """A pattern with all fields of a struct or variant, and statements that check the fields' types."""
    kind, inner = kind_of(kind_of(item["inner"])[1]["kind"])
    fields = inner if kind == "tuple" else inner["fields"] if inner else []
    fields = [None if field is None or is_hidden(api.index[field]) else field for field in fields]
    is_open = is_non_exhaustive(item) or None in fields or (isinstance(inner, dict) and inner["has_stripped_fields"])
    bindings, checks = [], []
    for position, field in enumerate(api.index[field] for field in fields if field is not None):
        bindings.append(f"{field['name']}: f{position}")
        try:
            checks.append(f"let _: &{Syntax(api, '_').type(field['inner']['struct_field'])} = f{position};")
        except UnnameableError:
            continue
    bindings += [".."] * is_open
    if kind in ("unit", "plain") and not inner and not is_open:
        return path, ""
    return f"{path} {{ {', '.join(bindings)} }}", " ".join(checks)


def shape(api: Api, path: str, item: Json) -> str:
    """A function that matches every variant and field of a type."""
    kind, inner = kind_of(item["inner"])
    if kind == "struct":
        arms = [pattern(api, path, item)]
    else:
        variants = [api.index[variant] for variant in inner["variants"]]
        arms = [pattern(api, f"{path}::{variant['name']}", variant) for variant in variants]
        arms += [("_", "")] * is_non_exhaustive(item)
    parameters, where = Syntax(api).generics(inner["generics"])
    matched = path + angled(parameter_names(inner["generics"], lifetimes=True))
    lines = "".join(f"\n    {arm} => {{ {checks} }}" for arm, checks in arms)
    return f"fn f{parameters}(value: &{matched}){where} {{ match value {{{lines}\n}} }}"


def members(api: Api, item: Json) -> Iterator[str]:
    """Uses the methods, constants and trait implementations of a type."""
    traits: dict[str, list[str]] = {}
    for block in (api.index[block]["inner"]["impl"] for block in kind_of(item["inner"])[1]["impls"]):
        try:
            syntax = Syntax(api, Syntax(api).type(block["for"]))
            if block["trait"]:
                name = api.path_of(block["trait"]["id"]).split("::")[-1]
                # A bound on a generic type would be assumed instead of checked.
                if not (block["generics"]["params"] or block["is_negative"] or name in UNCHECKED_TRAITS):
                    traits.setdefault(syntax.self_type, []).append(syntax.path(block["trait"]))
                continue
        except UnnameableError:
            continue
        for member in (api.index[member] for member in block["items"]):
            yield from usage(syntax, f"<{syntax.self_type}>::{member['name']}", member, block["generics"])
    for implementor, bounds in traits.items():
        yield f"fn f() where {implementor}: {' + '.join(sorted(bounds))} {{}}".replace("'_", "'static")


def usage(syntax: Syntax, path: str, item: Json, *outer_generics: Json) -> Iterator[str]:
    """Uses a function, constant or type alias."""
    kind, inner = kind_of(item["inner"])
    if is_hidden(item):
        return
    try:
        if kind == "function":
            yield call(syntax, path, inner, *outer_generics)
        elif kind in ("constant", "assoc_const", "static"):
            parameters, where = syntax.generics(*outer_generics)
            yield f"fn f{parameters}(){where} {{ let _: &{syntax.type(inner['type'])} = &{path}; }}"
        elif kind == "type_alias":
            names = angled(parameter_names(inner["generics"], lifetimes=True))
            yield f"fn f{names}(value: Box<{path}{names}>) -> Box<{syntax.type(inner['type'])}> {{ value }}"
    except UnnameableError:
        print(
            f"{path}: the signature is not checked, because it mentions a type without a public path", file=sys.stderr
        )


def implementation(api: Api, path: str, trait: Json) -> Iterator[str]:
    """Implements a trait with only the members that the release required, and calls its methods."""
    if any("generic" in api.index[block]["inner"]["impl"]["for"] for block in trait["implementations"]):
        return  # a blanket implementation excludes all others
    syntax, required = Syntax(api), []
    for member in (api.index[member] for member in trait["items"]):
        kind, inner = kind_of(member["inner"])
        if kind == "function":
            if not inner["has_body"]:
                parameters, where = syntax.generics(inner["generics"])
                inputs = [f"{'self' if n == 'self' else '_'}: {syntax.type(t)}" for n, t in inner["sig"]["inputs"]]
                head = f"{'async ' * inner['header']['is_async']}fn {member['name']}{parameters}({', '.join(inputs)})"
                required.append(f"{head}{syntax.output(inner['sig']['output'])}{where} {{ loop {{}} }}")
            else:
                bound = {"trait": {"id": trait["id"], "args": None}, "modifier": "none", "generic_params": []}
                kind_of_this = {"type": {"bounds": [{"trait_bound": bound}], "is_synthetic": False}}
                this = {"params": [{"name": "This", "kind": kind_of_this}], "where_predicates": []}
                yield from usage(Syntax(api, "This"), f"This::{member['name']}", member, this)
        elif kind == "assoc_const":
            required.append(f"const {member['name']}: {syntax.type(inner['type'])} = loop {{}};")
        else:
            required.append(f"type {member['name']} = ();")
    names = parameter_names(trait["generics"], lifetimes=True)
    lines = "".join(f"\n    {member}" for member in required)
    where = f" where Self: {syntax.bounds(trait['bounds'])}" if trait["bounds"] else ""
    yield f"struct S<This>(This); impl{angled([*names, 'This'])} {path}{angled(names)} for S<This>{where} {{{lines}\n}}"


def checks(api: Api, path: str, item: Json) -> Iterator[str]:
    kind, inner = kind_of(item["inner"])
    if kind in ("struct", "enum"):
        yield shape(api, path, item)
        yield from members(api, item)
    elif kind == "trait":
        yield from implementation(api, path, inner | {"id": item["id"]})
    else:
        yield from usage(Syntax(api), path, item)


def main() -> None:
    api = Api([json.loads(Path(file).read_bytes()) for file in sys.argv[1:]])
    print("// Generated by generate.py from the latest release. Do not edit.")
    for path, item, _ in api.exports:
        print(f"use {path} as _;")
        if api.paths[item] == path and item in api.documented and item in api.index:
            for check in checks(api, path, api.index[item]):
                # Only the simulation's build has the mutants that are newer than the release.
                condition = '#[cfg(not(feature = "mutants"))] ' * (path == "kv::mutants::Mutant")
                print(f"{condition}const _: () = {{ {check} }};")


if __name__ == "__main__":
    main()
