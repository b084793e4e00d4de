"""The wheel leaves its process's symbols, descriptors, signals and standard streams alone."""

import subprocess

import emnetchain
from harness import bounded
from wheel_case import WheelCase


class Guest(WheelCase):
    async def run_silently(self, source):
        prelude = """
            import errno, os, resource, signal, sys, emnetchain
        """
        process = await self.script(prelude + source, await self.service())
        self.assertEqual(await bounded(process.communicate()), (b"", b""))
        self.assertEqual(process.returncode, 0)

    def test_the_module_exports_only_its_entry_point(self):
        command = ["nm", "-D", "--defined-only", "--just-symbols", emnetchain._native.__file__]
        self.assertEqual(subprocess.check_output(command).split(), [b"PyInit__native"])

    async def test_no_descriptor_is_open_after_a_node_has_left(self):
        await self.run_silently("""
            before = os.listdir("/proc/self/fd")
            for _ in range(5):
                with emnetchain.BlockingNode(sys.argv[1]) as node:
                    node.joined()
                assert os.listdir("/proc/self/fd") == before
        """)

    async def test_the_thread_of_a_node_takes_no_signal(self):
        await self.run_silently("""
            with emnetchain.BlockingNode(sys.argv[1]) as node:
                signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
                os.kill(os.getpid(), signal.SIGTERM)
                node.joined()
                assert signal.sigwait([signal.SIGTERM]) == signal.SIGTERM
        """)

    async def test_a_lack_of_descriptors_raises_an_os_error(self):
        await self.run_silently("""
            for left in range(5):
                resource.setrlimit(resource.RLIMIT_NOFILE, (3 + left, 64))
                try:
                    with emnetchain.BlockingNode(sys.argv[1]):
                        sys.exit("joined")
                except OSError as error:
                    assert error.errno == errno.EMFILE, error
        """)
