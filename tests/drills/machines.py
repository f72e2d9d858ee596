"""Machines with Debian 12, systemd and an SSH server, as containers of systemd-nspawn in the namespaces of engines.py."""

import shutil
from pathlib import Path

from engines import HOST, create_cgroups, in_cgroups, run, succeeds, write
from nodes import Testbed, wait_until

USER = "admin"
# They would change settings of the kernel, or its clock.
MASKED = ["systemd-sysctl", "systemd-binfmt", "systemd-modules-load", "systemd-random-seed", "systemd-timesyncd"]


class Machines:
    def __init__(self, testbed: Testbed, tools: Path) -> None:
        self.testbed = testbed
        self.base = tools / "machine"
        home = testbed.directory
        run("ip", "address", "add", "10.0.0.254/24", "dev", "drill")

        self.key = home / "ssh-key"
        run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", self.key)
        settings = f"User {USER}\nIdentityFile {self.key}\nUserKnownHostsFile {home}/known-hosts\n"
        settings += "StrictHostKeyChecking accept-new\nBatchMode yes\nConnectTimeout 10\nLogLevel error\n"
        write(home / "bin/ssh", f'#!/bin/sh\nexec {shutil.which("ssh")} -F {write(home / "ssh-config", settings)} "$@"\n')

    def create_root(self, name: str) -> Path:
        upper, work, root = (self.testbed.directory / name / part for part in ("upper", "work", "root"))
        for folder in upper, work, root:
            folder.mkdir(parents=True)
        run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={self.base},upperdir={upper},workdir={work}", root)

        run("chroot", root, "useradd", "--create-home", USER)
        run("chroot", root, "systemctl", "mask", *MASKED)
        write(root / f"home/{USER}/.ssh/authorized_keys", self.key.with_suffix(".pub").read_text())
        write(root / f"etc/sudoers.d/{USER}", f"{USER} ALL=(ALL) NOPASSWD: ALL\n")
        write(root / "etc/hostname", name)
        write(root / "etc/hosts", f"127.0.0.1 localhost {name}\n")
        write(root / "etc/resolv.conf", f"nameserver {HOST}\n")
        write(root / "etc/machine-id", "")
        return root

    def boot(self, address: str) -> None:
        name = "m" + address.rpartition(".")[2]
        for command in (
            f"netns add {name}",
            f"link add to-{name} master drill up type veth peer name eth0 netns {name}",
            f"-n {name} address add {address}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
            f"-n {name} route add {HOST} dev eth0",
        ):
            run("ip", *command.split())

        libraries = next((self.base / "usr/lib").glob("*-linux-gnu"))
        flags = f"""--directory={self.create_root(name)} --machine={name} --boot --register=no --keep-unit --link-journal=no
            --resolv-conf=off --timezone=off --console=passive --network-namespace-path=/run/netns/{name}"""
        words = ["env", f"LD_LIBRARY_PATH={libraries}/systemd:{libraries}", f"{self.base}/usr/bin/systemd-nspawn", *flags.split()]
        self.testbed.spawn(in_cgroups(create_cgroups(name), *words), self.testbed.directory / f"{name}.log")
        wait_until(f"{address} has booted", lambda: succeeds("ssh", address, "true"), 120, 0.5)
