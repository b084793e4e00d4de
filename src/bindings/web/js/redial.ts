// Firefox holds a WebSocket back for up to a minute if earlier ones to its path have failed, in any
// tab, which would cost a member its place after an outage. An instance ignores the path, so a dial
// that seems held back takes a new one. The URL itself comes first, for a proxy that passes only that.

const DELAY_MAX_MS = 60_000;

/** After this time, a dial that may be held back is replaced. */
export const HELD_AFTER_MS = 1000;

/** What is known of the dials of one URL. */
export class Redial {
  readonly #url: string;
  #failedAt = -Infinity;
  #takesAnyPath = false;

  constructor(url: string) {
    this.#url = url;
  }

  /** Returns the URL to dial first. */
  first(): string {
    return this.mayBeHeld(this.#url) && this.#takesAnyPath ? this.newPath() : this.#url;
  }

  newPath(): string {
    return this.#url + Math.random().toString(36).slice(2);
  }

  mayBeHeld(target: string): boolean {
    return target === this.#url && performance.now() < this.#failedAt + DELAY_MAX_MS;
  }

  noteOpened(target: string): void {
    if (target !== this.#url) this.#takesAnyPath = true;
  }

  /** Takes a failed handshake, or an open socket that broke: Firefox counts both. */
  noteFailed(target: string): void {
    // A proxy's refusals of new paths must not deny a slow line its time for ever.
    const counts = target === this.#url || this.#takesAnyPath;
    if (counts && navigator.userAgent.includes("Firefox/")) this.#failedAt = performance.now();
  }
}
