// The first process of the kernels in the suite `arm64`. It runs its arguments, and turns the machine off.
#include <net/if.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/reboot.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <termios.h>
#include <unistd.h>

int main(int count, char **arguments) {
    struct ifreq loopback = {.ifr_name = "lo", .ifr_flags = IFF_UP};
    if (count < 2 || mount("proc", "/proc", "proc", 0, NULL) || mount("sys", "/sys", "sysfs", 0, NULL) ||
        mkdir("/dev/shm", 0777) || mount("shm", "/dev/shm", "tmpfs", 0, NULL) ||
        ioctl(socket(AF_INET, SOCK_DGRAM, 0), SIOCSIFFLAGS, &loopback)) {
        perror("failed to prepare the machine");
        return 1;
    }
    pid_t child = fork();
    if (child == 0) return execv(arguments[1], arguments + 1);
    int status;
    if (waitpid(child, &status, 0) == child && status == 0) printf("passed with pages of %d KiB\n", getpagesize() / 1024);
    tcdrain(STDOUT_FILENO);
    return reboot(RB_POWER_OFF);
}
