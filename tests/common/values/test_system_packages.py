"""The commands that remedies give for installing packages."""

from pyswarm.common.values.system_packages import install_advice


def test_each_package_manager_gets_its_own_names():
    assert install_advice("libseccomp2", "tar") == "`apt install libseccomp2 tar` or `dnf install libseccomp tar`"
    assert install_advice("apparmor") == "`apt install apparmor`"


def test_drbd_comes_without_the_mail_server_that_it_recommends():
    assert "`apt install --no-install-recommends drbd-utils kmod`" in install_advice("drbd-utils", "kmod")


def test_the_programs_of_a_lab_have_their_names_in_fedora() -> None:
    assert install_advice("busybox-static", "docker-registry").endswith("`dnf install busybox docker-distribution`")
