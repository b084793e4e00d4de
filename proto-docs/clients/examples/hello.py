import asyncio, sys
import emnetchain

async def main(url):
    async with emnetchain.join(url) as chain:
        await chain.broadcast(b"hello, all")
        async for event in chain:
            if isinstance(event, emnetchain.Up):
                print(f"{event.part}: linked with {event.peer}", flush=True)
            elif isinstance(event, emnetchain.Down):
                print(f"{event.part}: {event.why}", flush=True)
            elif isinstance(event, emnetchain.Broadcast):
                print(emnetchain.plain(event.data), flush=True)
            elif isinstance(event, emnetchain.Status) and event.trouble:
                print(event.trouble, file=sys.stderr)
            elif isinstance(event, emnetchain.Refused):
                return f"refused: {event.text} {event.code}"

sys.exit(asyncio.run(main(sys.argv[1])))
