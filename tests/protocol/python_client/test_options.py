"""URLs, tokens, secret files and certificate authorities."""

import json
import ssl
import unittest

import emnetchain
from harness import CLIENTS, HELLO, SERVES, Case, bounded, error, trouble, welcomed

VECTORS = json.loads((CLIENTS / "url-vectors.json").read_bytes())


class Urls(unittest.TestCase):
    def test_valid(self):
        for vector in VECTORS["valid"]:
            with self.subTest(vector["url"]):
                servers, name, scheme = emnetchain._read_url(vector["url"])
                expected = [vector[key] for key in ("chain", "dis", "udp", "name", "scheme")]
                self.assertEqual([*map(emnetchain._text, servers), name, scheme], expected)

    def test_invalid(self):
        for vector in VECTORS["invalid"]:
            with self.subTest(vector["url"]):
                with self.assertRaises(ValueError) as caught:
                    emnetchain.join(vector["url"])
                self.assertIn(vector["error"], str(caught.exception).partition("; write it")[0])
                self.assertNotIn("s3cret", str(caught.exception))


class Credentials(Case):
    async def test_a_bom_and_whitespace_are_ignored(self):
        service, secret = await self.instances(SERVES), self.directory / "secret"
        for encoding in ("utf-8-sig", "utf-16"):
            secret.write_text(f" {'s' * 22}\r\n", encoding)
            await welcomed(await self.join(service.url, token="\ufeffsesame\n", secret_file=secret))
            sent = service.connects[-1]
            self.assertEqual((sent["token"], sent["secret"]), ("sesame", "s" * 22))

    def test_an_empty_ca_file_does_not_mean_the_system_roots(self):
        (self.directory / "ca").write_text("\n")
        with self.assertRaises(ssl.SSLError):
            emnetchain.join("emnets://chain.test", ca=self.directory / "ca")

    async def certificate(self, name, *flags):
        pem, key = self.directory / f"{name}.pem", self.directory / f"{name}.key"
        command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ed25519", *flags]
        process = await self.spawn(*command, "-subj", f"/CN={name}", "-out", pem, "-keyout", key)
        self.assertEqual(await bounded(process.wait()), 0)
        return pem, key

    async def test_a_plain_openssl_ca_verifies_a_learned_ip_by_the_name_in_the_url(self):
        ca, key = await self.certificate("ca")
        flags = "-CA", ca, "-CAkey", key, "-addext", "subjectAltName=DNS:chain.test"
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*await self.certificate("leaf", *flags))
        ca.write_text(f"  {ca.read_text()}\n ", "utf-8-sig")
        create = ssl.create_default_context

        def as_in_python_3_13(**options):
            context = create(**options)
            context.verify_flags |= ssl.VERIFY_X509_STRICT
            return context

        self.patch("create_default_context", as_in_python_3_13, ssl)
        other = f"127.0.0.1:{(await self.instances(SERVES, tls=tls)).port}"
        script = [{**HELLO, "servers": [other]}, error("NOT_READY", retry=True)]
        service = await self.instances(script, tls=tls)
        await welcomed(await self.join(f"emnets://{service.url}", ca=ca))
        await trouble(await self.join(f"emnets://{other}", ca=ca), "not valid for")
