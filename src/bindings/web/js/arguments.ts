// Checks the arguments of calls, before anything copies or encodes them.

import { ARGUMENT_BYTES_MAX } from "./engine/limits.js";
import { EMNetChainError } from "./error.js";

interface Types {
  string: string;
  number: number;
  boolean: boolean;
  function: unknown;
}

/** `advice` continues the error's sentence. */
export function checkType<Type extends keyof Types>(subject: string, value: unknown, type: Type, advice = ""): Types[Type] {
  if (typeof value !== type) throw new TypeError(`${subject} must be a ${type}${advice}`);
  return value as Types[Type];
}

export function invalid(message: string): EMNetChainError {
  return new EMNetChainError({ code: "invalid", message });
}

/**
 * Replaces an overlong text by a stand-in, which the engine refuses for the same reason. A prefix
 * would not do: to take it, V8 first copies a string that was built by concatenation.
 */
export function bounded<T>(value: T): T | string {
  return typeof value === "string" && value.length > ARGUMENT_BYTES_MAX ? "?".repeat(ARGUMENT_BYTES_MAX + 1) : value;
}
