/** The bundle of worker.ts in this folder. The package's bundle.js writes it. */
export const source: string;
