"""Prints rustdoc JSON (Rust 1.95) types and generics as Rust source."""

# rustdoc gives the path of a definition, which is often private. These are the public modules, by prefix.
EXTERNAL_MODULES = {
    "core::sync::atomic": "std::sync::atomic",
    "http::request": "axum::http::request",
    "http": "axum::http",
    "axum_core::body": "axum::body",
    "axum_core::response": "axum::response",
    "axum_core::error": "axum",
    "axum_core::extract": "axum::extract",
    "axum::extract::state": "axum::extract",
    "axum::extract::ws::rejection": "axum::extract::ws::rejection",
    "axum::extract::ws": "axum::extract::ws",
    "axum::middleware": "axum::middleware",
    "futures_core::future": "futures_util::future",
    "futures_core::stream": "futures_util::stream",
    "rdkafka": "storage_kafka::rdkafka",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde::ser",
    "serde_json::raw": "serde_json::value",
    "tokio::sync::watch": "tokio::sync::watch",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::oneshot": "tokio::sync::oneshot",
}
PRELUDE = {"Option", "Vec", "String", "Box", "Clone", "Copy", "Send", "Sync", "Sized", "Unpin", "Default", "Eq", "Ord",
           "PartialEq", "PartialOrd", "From", "Into", "Iterator", "Fn", "FnMut", "FnOnce", "Future", "Debug",
           "UnwindSafe", "RefUnwindSafe", "Arc"}


class UnnameableError(Exception):
    """A signature mentions a type that its crate does not export."""


def tagged(value):
    """Splits a serialized Rust enum into variant name and content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(items):
    return f"<{', '.join(items)}>" if items else ""


class Syntax:
    def __init__(self, paths, exports):
        self.paths, self.exports = paths, exports
        self.self_type = "Self"
        self.elided = None  # The name to print for elided lifetimes.

    def name(self, item_id):
        parts = self.paths[str(item_id)]["path"]
        defined = "::".join(parts)
        if defined in self.exports:
            return self.exports[defined]
        if parts[0].startswith("framegate"):
            raise UnnameableError(defined)
        for prefix, module in EXTERNAL_MODULES.items():
            if defined.startswith(f"{prefix}::"):
                return f"{module}::{parts[-1]}"
        if parts[0] in ["std", "core", "alloc"]:
            return parts[-1] if parts[-1] in PRELUDE or parts[1] == "result" else f"std::{parts[1]}::{parts[-1]}"
        return "::".join([*parts[:2 if parts[0] == "tokio" else 1], parts[-1]])

    def path(self, path, extra=()):
        name = self.name(path["id"])
        if not path["args"]:
            return name + angled(extra)
        kind, args = tagged(path["args"])
        if kind == "parenthesized":
            return name + self.callable(args["inputs"], args["output"])
        bindings = [f"{each['name']} = {self.type(each['binding']['equality']['type'])}"
                    for each in args["constraints"]]
        return name + angled([*map(self.argument, args["args"]), *bindings, *extra])

    def callable(self, inputs, output):
        outer, self.elided = self.elided, None
        text = f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")
        self.elided = outer
        return text

    def lifetime(self, name):
        return self.elided if self.elided and name in [None, "'_"] else name

    def argument(self, argument):
        kind, value = tagged(argument)
        if kind == "const":
            return value["expr"]
        return self.lifetime(value) if kind == "lifetime" else self.type(value)

    def trait(self, bound):
        binder = angled([param["name"] for param in bound["generic_params"]])
        return (binder and f"for{binder} ") + "?" * (bound.get("modifier") == "maybe") + self.path(bound["trait"])

    def bound(self, bound):
        kind, value = tagged(bound)
        if kind == "use":
            return f"use<{', '.join(self.lifetime(tagged(each)[1]) for each in value)}>"
        return self.lifetime(value) if kind == "outlives" else self.trait(value)

    def bounds(self, bounds):
        return " + ".join(map(self.bound, bounds))

    def type(self, node):
        kind, value = tagged(node)
        match kind:
            case "resolved_path":
                return self.path(value)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(value, value)
            case "tuple":
                return f"({', '.join(map(self.type, value))}{',' * (len(value) == 1)})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {value['len']}]"
            case "borrowed_ref":
                lifetime, target = self.lifetime(value["lifetime"]), self.type(value["type"])
                target = f"({target})" if " + " in target and target.startswith(("dyn ", "impl ")) else target
                return "&" + (f"{lifetime} " if lifetime else "") + "mut " * value["is_mutable"] + target
            case "dyn_trait":
                lifetime = [self.lifetime(value["lifetime"])] if value["lifetime"] else []
                return "dyn " + " + ".join([*map(self.trait, value["traits"]), *lifetime])
            case "impl_trait":
                return f"impl {self.bounds(value)}"
            case "function_pointer":
                binder = angled([param["name"] for param in value["generic_params"]])
                inputs = [node for _, node in value["sig"]["inputs"]]
                return (binder and f"for{binder} ") + "fn" + self.callable(inputs, value["sig"]["output"])
            case "qualified_path":
                return f"<{self.type(value['self_type'])} as {self.path(value['trait'])}>::{value['name']}"
        raise ValueError(f"unsupported type: {node}")

    def generics(self, *scopes, extra=()):
        """Returns the parameter list and the where clause of nested scopes."""
        params, predicates = list(extra), []
        for scope in scopes:
            for param in scope["params"]:
                kind, value = tagged(param["kind"])
                if kind == "const":
                    params.append(f"const {param['name']}: {self.type(value['type'])}")
                elif not value.get("is_synthetic"):
                    bounds = " + ".join(value["outlives"]) if kind == "lifetime" else self.bounds(value["bounds"])
                    params.append(param["name"] + (bounds and f": {bounds}"))
            for predicate in scope["where_predicates"]:
                value = predicate["bound_predicate"]
                predicates.append(f"{self.type(value['type'])}: {self.bounds(value['bounds'])}")
        params.sort(key=lambda param: not param.startswith("'"))
        return angled(params), f" where {', '.join(predicates)}" if predicates else ""
