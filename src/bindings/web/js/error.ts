/** The fields of an error, as the worker sends them. */
export interface ErrorFields {
  code: string;
  message: string;
  messages?: number;
  isExpected?: boolean;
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

  constructor({ code, message, messages, isExpected, cause }: ErrorFields) {
    super(message, cause === undefined ? {} : { cause });
    this.code = code;
    this.messages = messages ?? null;
    this.isExpected = isExpected ?? false;
  }
}

/** @internal */
export function describe(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
