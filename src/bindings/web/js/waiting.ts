// Ways to wait.

/** Stops waiting when the signal aborts. The work itself goes on. */
export function unlessAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(signal.reason as Error);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    void work.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

/** Returns a function whose callers share one result. A failure is tried again. */
export function shared<T>(work: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | undefined;
  return () =>
    (result ??= work().catch((error: unknown) => {
      result = undefined;
      throw error;
    }));
}

/** A timer would be slow in a hidden tab, and stand still in a test that fakes the time. */
export function inNextTask(action: () => void): void {
  const { port1, port2 } = new MessageChannel();
  port1.onmessage = () => {
    port1.close();
    action();
  };
  port2.postMessage(null);
}

/** Returns a quicker `inNextTask` for a browser. Its open channel would keep Node.js from exiting. */
export function taskQueue(): (action: () => void) => void {
  const actions: (() => void)[] = [];
  let channel: MessageChannel | undefined;
  return (action) => {
    if (!channel) {
      channel = new MessageChannel();
      channel.port1.onmessage = () => actions.shift()?.();
    }
    actions.push(action);
    channel.port2.postMessage(null);
  };
}
