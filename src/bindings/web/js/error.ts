/** The fields of an error, as the worker sends them. */
export interface ErrorFields {
  code: string;
  message: string;
  messages?: number;
  isExpected?: boolean;
  mayBeHandled?: boolean;
  cause?: unknown;
}

/** Why a call has failed, or a node has ended. The README lists the codes. */
export class EMNetChainError extends Error {
  override readonly name = "EMNetChainError";
  readonly code: string;
  /** For a failed delivery: how many messages it concerns. */
  readonly messages: number | null;
  /** For a failed delivery: whether no member that the page could count on has missed one. */
  readonly isExpected: boolean;
  /** For a failed `request`: false if the recipient's program has not got it, and never will. */
  readonly mayBeHandled: boolean;

  constructor({ code, message, messages, isExpected, mayBeHandled, cause }: ErrorFields) {
    super(message, cause === undefined ? {} : { cause });
    this.code = code;
    this.messages = messages ?? null;
    this.isExpected = isExpected ?? false;
    this.mayBeHandled = mayBeHandled ?? (code === "ended" || code === "failed");
  }
}

/** `onRequest` throws this to reject its request. The caller gets the message. */
export class Rejection extends Error {
  override readonly name = "Rejection";
}

/** @internal */
export function describe(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
